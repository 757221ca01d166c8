"""No diagnostic that is made from stored bytes shows a `SecretStr`."""

from dataclasses import dataclass

import msgspec
import pytest
from pydantic import BaseModel, SecretStr

from raftlog import CheckFailed, Event, Machine, Table, check_upgrade, command, encode_call, query
from raftlog.checks.formatting import call_text
from raftlog.deploy.taking_over.takeover import StateLost
from raftlog.machine.applying.applier import Applier
from raftlog.machine.masking import masked_call, masked_value
from raftlog.machine.values.object_fields import MASK
from raftlog.recovery.archive.reading.commands import describe
from raftlog.server.console.log_entries import entry_rows
from tests.raftlog.deploy.taking_over.support import deployed, shop, take_over
from tests.support.logs import Log, sessionless

SECRET = SecretStr("Zx81")


class Login(BaseModel):
    password: SecretStr


class Private(BaseModel):
    _password: SecretStr = SECRET


def vault(kind, result=0, answer=0):
    class Vault(Machine):
        last: kind | None = None

        @command
        def put(self, user: str, secret: kind) -> int:
            self.last = secret
            return result

        @query
        def matches(self, secret: kind) -> int:
            return answer

    return Vault


@pytest.mark.parametrize(
    "kind, value",
    [
        (SecretStr, SECRET),
        (SecretStr | None, SECRET),
        (dict[str, list[Login]], {"a": [Login(password=SECRET)]}),
        (Private, Private()),
    ],
)
def test_a_call_shows_only_its_other_arguments(kind, value):
    machine = vault(kind)
    assert masked_call(machine, encode_call(machine.put, "ada", value)) == ["put", "ada", MASK]


@pytest.mark.parametrize(
    "call", [("put", "ada", "Zx81"), ("put", 7, "Zx81"), ("former", "Zx81"), ("put", 1, 2, "Zx81")]
)
def test_views_of_the_log_mask_calls_of_any_version(call):
    machine, logged = vault(SecretStr), sessionless(msgspec.msgpack.encode(call))
    entry = Log().entry(logged)
    for view in (
        entry_rows([entry], {}, machine, 1),
        call_text(machine(), logged.body),
        describe("vault", entry, 0, logged, None, machine()),
    ):
        assert (MASK in repr(view), "Zx81" in repr(view)) == (True, False)


@pytest.mark.parametrize(
    "old, new",
    [
        (vault(SecretStr), vault(SecretStr, result=1)),
        (vault(SecretStr), vault(SecretStr, answer=1)),
        (vault(str), vault(SecretStr)),
        (vault(SecretStr), vault(str)),
    ],
    ids=["result", "query", "becomes secret", "was secret"],
)
def test_a_comparison_masks_the_secrets_of_both_versions(old, new):
    with pytest.raises(CheckFailed, match="Vault") as failure:
        check_upgrade(old, new, [msgspec.msgpack.encode(("put", "ada", "Zx81"))])
    assert "Zx81" not in str(failure.value)


@dataclass
class Token:
    text: SecretStr


@dataclass
class LowerToken(Token):
    def __post_init__(self):
        self.text = SecretStr(self.text.get_secret_value().lower())


@pytest.mark.parametrize("container", [dict, Table])
def test_a_rejected_takeover_names_only_the_place(container):
    old = Applier(shop(rows=(dict[str, Token], lambda: {"ada": Token(SECRET)})))
    with pytest.raises(StateLost) as loss:
        take_over(old, shop(rows=(container[str, LowerToken], dict)))
    assert str(loss.value) == f"Shop.rows[...].text would change from '{MASK}' to '{MASK}'"


@pytest.mark.parametrize("place", ["parameter", "attribute", "row", "event", None])
def test_one_secret_anywhere_in_a_class_masks_its_untyped_values(place):
    def text_in(own):
        return SecretStr if own == place else str

    class Issued(Event):
        token: text_in("event")

    class Issuer(Machine):
        emits = (Issued,)
        last: text_in("attribute") | None = None
        rows: Table[int, text_in("row")]

        @command
        def issue(self, token: text_in("parameter")) -> None: ...

    for value in ("Zx81", b"Zx81", ["Zx81"], {"token": "Zx81"}):
        assert masked_value(Issuer, value) == (MASK if place else value)


def test_a_takeover_masks_a_secret_that_only_the_old_code_declares():
    @dataclass
    class Plain:
        text: str

        def __post_init__(self):
            self.text = self.text.lower()

    old = deployed(shop(token=(Token, lambda: Token(SECRET))), Log())
    with pytest.raises(StateLost) as loss:
        take_over(old, shop(token=(Plain, lambda: Plain(""))))
    assert str(loss.value) == f"Shop.token.text would change from '{MASK}' to '{MASK}'"


@pytest.mark.parametrize("is_key", [False, True])
def test_a_comparison_finds_a_changed_secret_and_shows_not_even_its_hash(is_key):
    def keeper(change):
        class Keeper(Machine):
            kept: dict[SecretStr, SecretStr] | None = None

            @command
            def put(self, secret: SecretStr) -> None:
                changed = SecretStr(change(secret.get_secret_value()))
                self.kept = {changed: secret} if is_key else {secret: changed}

        return Keeper

    calls = [msgspec.msgpack.encode(("put", "Zx81"))]
    check_upgrade(keeper(str), keeper(str.strip), calls)
    with pytest.raises(CheckFailed, match="nothing" if is_key else "another secret") as failure:
        check_upgrade(keeper(str), keeper(str.lower), calls)
    assert not any(text in str(failure.value) for text in ("x81", "secret:"))
