// Keeps a copy of the services and flags, and prints the copy after each change: node watch.mjs
const urls = (process.env.RAFTLOG_URLS ?? "http://127.0.0.1:8001,http://127.0.0.1:8002,http://127.0.0.1:8003").split(",");

let copy = new Map();
let lastId = ""; // empty until the copy is complete

// Yield the server-sent events of one node as { event, data, id }, until the node fails, hangs or is cut off.
async function* events(url) {
  const abort = new AbortController();
  // An open stream does not prove that its node still reaches a majority, but a successful read does.
  const healthCheck = setInterval(async () => {
    const read = fetch(`${url}/kv/shop/any-key`, { method: "HEAD", signal: AbortSignal.timeout(2000) });
    if (await read.then((response) => response.status >= 500, () => true)) abort.abort();
  }, 1000);
  try {
    const headers = lastId ? { "Last-Event-ID": lastId } : {};
    const response = await fetch(`${url}/kv-watch?prefix=shop/`, { headers, signal: abort.signal });
    if (!response.ok) throw new Error(await response.text());
    let rest = "";
    for await (const text of response.body.pipeThrough(new TextDecoderStream())) {
      const messages = (rest + text).split("\n\n");
      rest = messages.pop();
      for (const message of messages) {
        yield Object.fromEntries(message.split("\n").map((line) => line.split(/: ?(.*)/s, 2)));
      }
    }
  } finally {
    clearInterval(healthCheck);
  }
}

function apply({ event, data, id }) {
  if (event === "reset") copy = new Map();
  if (event === "changes") {
    for (const { key, value } of JSON.parse(data).changes) {
      if (value === null) copy.delete(key);
      else copy.set(key, value);
    }
  }
  lastId = id ?? lastId;
  if (event && lastId) console.log(JSON.stringify(Object.fromEntries(copy)));
}

console.error("watching until Ctrl-C");
for (let attempt = 0; ; attempt++) {
  const url = urls[attempt % urls.length];
  try {
    for await (const message of events(url)) apply(message);
  } catch (error) {
    console.error(`${url}: ${error.message}`);
  }
  await new Promise((resolve) => setTimeout(resolve, 200));
}
