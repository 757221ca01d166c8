"""The OpenAPI document of the typed routes: its consistency, and what other people's tools make of it."""

import asyncio
import json
import os
import re
import shutil
from pathlib import Path

import jsonschema
import pytest

from raftlog.server.http.openapi import merged_document
from statemachines.kv import KeyValue
from statemachines.lock import Locks
from statemachines.queue import Queue
from statemachines.sql import Sql
from statemachines.topics import Topics
from tests.raftlog.server.http.support import served
from tests.support.varied import Store


@pytest.mark.medium
def test_the_document_of_the_ready_made_state_machines_is_consistent():
    document = merged_document(
        ((Store, ""), *((kind, kind.name.lower()) for kind in (KeyValue, Locks, Queue, Sql, Topics)))
    )
    schemas = document["components"]["schemas"]
    assert set(re.findall(r'#/components/schemas/([^"]+)', json.dumps(document))) <= set(schemas)
    jsonschema.Draft202012Validator.check_schema(schemas["v1.MixedInput"])
    ids = [operation["operationId"] for item in document["paths"].values() for operation in item.values()]
    assert len(set(ids)) == len(ids)
    assert {"v1.place", "keyvalue.kv.put"} <= set(ids)
    place, order = (document["paths"][f"/v1/{name}"]["post"] for name in ("place", "order"))
    declared = place["responses"]["409"]["content"]["application/json"]["schema"]
    assert declared == {"anyOf": [{"$ref": "#/components/schemas/v1.SoldOut"}]}
    assert "409" not in order["responses"]
    assert [parameter["name"] for parameter in place["parameters"]] == ["timeout", "Idempotency-Key"]


@pytest.mark.medium
@pytest.mark.real
async def test_the_document_under_v1_lists_each_method_once(tmp_path):
    async with served(tmp_path / "node", KeyValue) as http:
        text = await (await http.get("/v1/openapi.json")).text()
        named = await (await http.get("/machines/kv/v1/openapi.json")).json()
    document = json.loads(text)
    assert [path for path in document["paths"] if path.endswith("/put")] == ["/v1/put"]
    assert [path for path in named["paths"] if path.endswith("/put")] == ["/machines/kv/v1/put"]
    assert set(re.findall(r'#/components/schemas/([^"]+)', text)) == set(document["components"]["schemas"])


async def run(*command, cwd):
    environment = {**os.environ, "no_proxy": "127.0.0.1", "REDOCLY_TELEMETRY": "off"}
    pipes = {"stdout": asyncio.subprocess.PIPE, "stderr": asyncio.subprocess.STDOUT}
    process = await asyncio.create_subprocess_exec(*command, cwd=cwd, env=environment, **pipes)
    output = (await process.communicate())[0].decode()
    assert process.returncode == 0, output
    return output


@pytest.mark.accept
@pytest.mark.real
@pytest.mark.skipif(not shutil.which("schemathesis"), reason="needs schemathesis on PATH")
@pytest.mark.parametrize("machine", [KeyValue, Store])
async def test_schemathesis_finds_no_server_error_and_no_response_outside_the_schema(tmp_path, machine):
    conformance = ("status_code", "content_type", "response_headers", "response_schema")
    checks = ",".join(("not_a_server_error", *(f"{name}_conformance" for name in conformance)))
    async with served(tmp_path / "node", machine) as http:
        url = str((await http.get("/v1/openapi.json")).url)
        # Streams never end.
        scope = ("--include-tag", "v1", "--include-tag", "routes")
        effort = (
            "--max-examples",
            "25",
            "--seed",
            "1",
            "--phases",
            "examples,coverage,fuzzing",
            "--no-shrink",
        )
        output = await run(
            "schemathesis",
            "run",
            url,
            "--checks",
            checks,
            *scope,
            *effort,
            "--suppress-health-check",
            "all",
            cwd=tmp_path,
        )
    assert re.search(r"[1-9]\d+ generated", output), output
    print(output)  # noqa: T201 - the number of cases, with -s


CLIENT = """
import createClient from "openapi-fetch";
import type { paths } from "./api.js";

const client = createClient<paths>({ baseUrl: "URL" });
const payment = { type: "cash", amount: "1.50" } as const;
const body = { order: { lines: [{ item: "té" }], payment, receipt: { base64: "/w==" } } };
const seen: unknown[] = [];
for (const _ of [1, 2]) {
  seen.push((await client.POST("/v1/place", { body, params: { header: { "Idempotency-Key": "k" } } })).data?.result);
}
const order = (await client.POST("/v1/order", { body: { number: 1 } })).data?.result;
if (order?.payment.type === "cash") seen.push(order.payment.amount, order.lines[0].item, order.receipt);
const { error } = await client.POST("/v1/place", { body: { order: { lines: [{ item: "unicorn" }], payment } } });
if (error?.type === "SoldOut") seen.push(error.fields.near.y, error.applied);
seen.push((await client.POST("/v1/add", { body: { amount: (2n ** 60n + 1n).toString() } })).data?.result);
// @ts-expect-error: `item` is required
seen.push((await client.POST("/v1/place", { body: { order: { lines: [{}], payment } } })).error?.fields);
console.log(JSON.stringify(seen));
"""


@pytest.mark.accept
@pytest.mark.real
@pytest.mark.skipif(
    not shutil.which("openapi-typescript"),
    reason="needs `npm install openapi-typescript openapi-fetch typescript@5`, and its node_modules/.bin on PATH",
)
async def test_a_generated_typescript_client_calls_a_users_class(tmp_path):
    (tmp_path / "node_modules").symlink_to(Path(shutil.which("openapi-typescript")).parent.parent)
    async with served(tmp_path / "node", Store, further_machines={"kv": KeyValue}) as http:
        response = await http.get("/v1/openapi.json")
        (tmp_path / "openapi.json").write_bytes(await response.read())
        (tmp_path / "client.mts").write_text(CLIENT.replace("URL", str(response.url.origin())))
        await run("openapi-typescript", "openapi.json", "-o", "api.d.ts", cwd=tmp_path)
        await run("tsc", "--strict", "--target", "es2022", "--module", "nodenext", "client.mts", cwd=tmp_path)
        seen = json.loads(await run("node", "client.mjs", cwd=tmp_path))
    binary, missing = {"base64": "/w=="}, {"path": "order.lines[0].item"}
    assert seen == [1, 1, "1.50", "té", binary, 2.5, "no", str(2**60 + 1), missing]
