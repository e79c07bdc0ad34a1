// Just enough STOMP 1.2 for JSON on topics. An application would use a library such as @stomp/stompjs.

/**
 * Subscribes to `destinations`, and reconnects whenever the connection is lost.
 * @param {string} url
 * @param {string[]} destinations
 * @param {(destination: string, body: string) => void} onMessage
 * @param {(isLive: boolean) => void} onStatus
 * @returns {(destination: string, body: object) => void} sends a message
 */
export function connect(url, destinations, onMessage, onStatus) {
  /** @type {WebSocket} */
  let socket;

  /** @param {string} frame */
  function receive(frame) {
    const end = frame.indexOf("\n\n");
    const [command, ...headers] = frame.slice(0, end).split("\n");
    if (command === "CONNECTED") {
      destinations.forEach((destination, id) => socket.send(`SUBSCRIBE\nid:${id}\ndestination:${destination}\n\n\0`));
      onStatus(true);
    } else if (command === "MESSAGE") {
      const header = headers.find((line) => line.startsWith("destination:")) ?? "";
      // In a task of its own, so that a malformed message does not affect the next one.
      queueMicrotask(() => onMessage(header.slice("destination:".length), frame.slice(end + 2)));
    }
  }

  function open() {
    const decoder = new TextDecoder();
    let partial = "";
    socket = new WebSocket(url, "v12.stomp");
    socket.binaryType = "arraybuffer";
    socket.onopen = () => socket.send("CONNECT\naccept-version:1.2\nhost:/\n\n\0");
    socket.onmessage = ({ data }) => {
      const frames = (partial + (typeof data === "string" ? data : decoder.decode(data, { stream: true }))).split("\0");
      partial = frames.pop() ?? "";
      frames.forEach((frame) => receive(frame.trimStart()));
    };
    socket.onclose = () => {
      onStatus(false);
      setTimeout(open, 1000);
    };
  }

  open();
  return (destination, body) => socket.send(`SEND\ndestination:${destination}\n\n${JSON.stringify(body)}\0`);
}
