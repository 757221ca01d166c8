"""A stateless web service that books seats over HTTP and streams changes over a WebSocket. Run any number of
instances.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from fastapi import FastAPI, Request, WebSocket, WebSocketDisconnect
from fastapi.responses import JSONResponse
from pydantic import BaseModel, Field
from seats import Changed, Seats, Taken

from raftlog import CallFailed, CallUnknown, Client, InvalidArgument, disconnected

client = Client()  # finds the cluster in RAFTLOG_NODES or pyproject.toml, or that of a test


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with client:
        yield


app = FastAPI(title="Seats", lifespan=lifespan)


class Booking(BaseModel):
    customer: str = Field(min_length=1, max_length=100)
    seats: list[str] = Field(min_length=1, max_length=20)


@app.post("/bookings", status_code=201)
async def book(booking: Booking) -> Booking:
    await client.call(Seats.book, booking.seats, booking.customer)
    return booking


@app.delete("/seats/{seat}", status_code=204)
async def cancel(seat: str, customer: str) -> None:
    await client.call(Seats.cancel, seat, customer)


@app.get("/seats")
async def plan() -> dict[str, str]:
    return await client.call(Seats.plan)


@app.websocket("/seats")
async def follow(socket: WebSocket) -> None:
    """Send the current seating plan, and then every later change."""
    booked, position = await client.call_with_position(Seats.plan)
    async with client.subscribe(Changed, start=position, until=disconnected(socket)) as changes:
        with suppress(WebSocketDisconnect):  # the browser may leave while something is sent
            await socket.accept()
            await socket.send_json(booked)
            async for change in changes:
                await socket.send_json({change.seat: change.customer})


@app.exception_handler(Taken)
async def taken(request: Request, error: Taken) -> JSONResponse:
    return JSONResponse({"detail": f"seat {error.seat} is taken"}, 409)


@app.exception_handler(InvalidArgument)
async def invalid(request: Request, error: InvalidArgument) -> JSONResponse:
    return JSONResponse({"detail": f"{error.path} is invalid"}, 400)


@app.exception_handler(CallFailed)
async def failed(request: Request, error: CallFailed) -> JSONResponse:
    return JSONResponse({"detail": "nothing was changed: try again"}, 503)


@app.exception_handler(CallUnknown)
async def unknown(request: Request, error: CallUnknown) -> JSONResponse:
    return JSONResponse({"detail": "it may have happened: send the same request again"}, 504)
