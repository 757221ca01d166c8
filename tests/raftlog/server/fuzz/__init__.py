"""Seeded fuzz tests of the request handlers, against real servers on loopback.

`harness` runs the servers and decides the verdict, `values` generates data, and `machines` has the state machines.
`frames`, `kafka`, `admin` and `http` generate the requests of one protocol each.

A seed fixes the generator's random numbers, but not the timing of concurrent requests, so a replay is approximate.

    make accept ARGS=tests/raftlog/server/fuzz                            # ten minutes for each fuzzer
    FUZZ_SEED=1234 make accept ARGS="tests/raftlog/server/fuzz -k admin"  # start with the seed of a failure
"""
