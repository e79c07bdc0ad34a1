<script lang="ts">
  import { api, asError, post } from "../api/client";
  import type { Data, Message } from "../api/data";
  import type { Form } from "../lib/form";
  import { count, plural } from "../lib/format";
  import Action from "./Action.svelte";

  const { kind, name }: { kind: "topic" | "queue"; name: string } = $props();
  const MAX_MIB = 64;
  let published = $state(0);
  const restart = () => (published = 0);

  function text(data: Data | null) {
    if (!data || data.base64 !== null) throw new Error("keys and headers must be text");
    return data.text;
  }

  function toRequest(line: string, index: number) {
    try {
      const { key, value, headers, properties }: Message = JSON.parse(line);
      if (value === undefined || value?.truncated) throw new Error("it is not a complete exported message");
      return {
        kind,
        name,
        key: kind === "topic" && key ? text(key) : undefined,
        payload: value && (value.base64 ?? value.text),
        encoding: value?.base64 ? "base64" : "text",
        headers: headers.map((header) => ({ name: header.name, value: text(header.value) })),
        content_type: properties.content_type,
        correlation_id: properties.correlation_id,
        reply_to: properties.reply_to,
      };
    } catch (cause) {
      throw new Error(`Nothing was imported. Line ${index + 1}: ${asError(cause).message}`, { cause });
    }
  }

  async function run(form: Form, signal: AbortSignal) {
    const [url, file] = [api("messages"), form.data.get("file") as File];
    if (file.size > MAX_MIB << 20) throw new Error(`The file is larger than ${MAX_MIB} MiB.`);
    const requests = (await file.text()).trimEnd().split("\n").map(toRequest);
    // After an error, submitting the same file continues where it stopped.
    for (; published < requests.length && !signal.aborted; published++) await post(url, requests[published]);
    return `Imported ${plural(published, "message")}`;
  }
</script>

<Action label="Import" title="Import messages" {run} onopen={restart} onedit={restart}>
  <p class="muted">
    Publishes the messages of an exported file to this {kind}, in order, with new times and positions.
  </p>
  <input type="file" name="file" aria-label="Exported file" required />
  {#if published}<p>{count(published)} published</p>{/if}
</Action>
