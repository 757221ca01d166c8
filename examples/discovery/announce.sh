#!/bin/sh
# Lists a program that knows nothing of raftlog, for as long as this script runs: sh announce.sh NAME ADDRESS
key="shop/services/${1:?give a name and an address}" address="${2:?give an address}"
urls="${RAFTLOG_URLS:-http://127.0.0.1:8001,http://127.0.0.1:8002,http://127.0.0.1:8003}"
ttl="${TTL_SECONDS:-10}"

# request PATH CURL-OPTION...: try each node, and print the first response that is not a 5xx.
# These requests need no Idempotency-Key: repeating one is harmless, and a spare lease expires.
request() {
    path=$1 && shift
    for url in $(echo "$urls" | tr , ' '); do
        response=$(curl -s --max-time 2 -w ' %{http_code}' "$url$path" "$@") || continue
        case $response in *' 5'??) ;; *) echo "$response" && return ;; esac
    done
}

announce() {
    lease=$(request /v1/grant_lease -d "{\"ttl\": \"${ttl}s\"}" | sed -n 's/^{"result":"*\([0-9]*\).*/\1/p')
    [ -n "$lease" ] || return
    case $(request "/kv/$key?lease=$lease" -X PUT --data-raw "$address") in
        *' 200') echo "$key is listed as $address until Ctrl-C" ;;
        *) lease= ;;
    esac
}

lease=
trap '[ -z "$lease" ] || request /v1/revoke_lease -d "{\"lease\": $lease}" >/dev/null; exit 130' INT TERM
while true; do
    if [ -n "$lease" ]; then
        case $(request /v1/renew_lease -d "{\"lease\": $lease}") in *NoSuchLease*) lease= ;; esac
    fi
    [ -n "$lease" ] || announce || echo "no node granted a lease; will retry" >&2
    sleep 1
done
