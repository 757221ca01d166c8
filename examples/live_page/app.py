"""Serves a page, and sends it each new result of a query over a WebSocket. Run any number of instances."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from pathlib import Path

from fastapi import FastAPI, HTTPException, WebSocket, WebSocketDisconnect
from fastapi.responses import FileResponse
from pydantic import BaseModel, Field
from questions import Questions

from raftlog import CallFailed, CallUnknown, Client

HEARTBEAT = timedelta(seconds=2)

client = Client()  # finds the cluster in RAFTLOG_NODES or pyproject.toml, or that of a test


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with client:
        yield


app = FastAPI(title="Questions", lifespan=lifespan)


class Vote(BaseModel):
    question: str = Field(min_length=1, max_length=200)


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("index.html"))


@app.post("/votes", status_code=204)
async def vote(vote: Vote) -> None:
    try:
        await client.call(Questions.vote, vote.question)
    except CallFailed:
        raise HTTPException(503, "nothing was changed: try again") from None
    except CallUnknown:
        raise HTTPException(504, "the vote may have been counted") from None


@app.websocket("/top")
async def top(socket: WebSocket) -> None:
    """Send the top questions whenever they change. Close the socket if the cluster is out of reach."""
    await socket.accept()
    with suppress(WebSocketDisconnect):
        try:
            async with client.watch(Questions.top) as results:
                while True:
                    try:
                        await socket.send_json({"top": await results.get(timeout=HEARTBEAT)})
                    except TimeoutError:
                        await socket.send_json({})  # lets each side notice that the other has gone
        except CallFailed:
            await socket.close()
