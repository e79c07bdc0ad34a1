<script lang="ts">
  import { api, asError, post } from "../api/client";
  import type { Imported, Message, Source } from "../api/data";
  import type { Form } from "../lib/form";
  import { count, plural } from "../lib/format";
  import Action from "./Action.svelte";

  const { kind, name }: Source = $props();
  const MAX_MIB = 64;
  const OMITTED = { user_id: "without another user's user_id", route: "without an exchange that you may not use" };
  let published = $state(0);
  /** How many messages each remark applies to. */
  let remarks: Record<string, number> = {};

  function restart() {
    published = 0;
    remarks = {};
  }

  function isExported(message: Message | null): message is Message {
    return (
      typeof message?.value === "object" &&
      Array.isArray(message.headers) &&
      message.headers.every((header) => typeof header?.value === "object")
    );
  }

  function decode(bytes: ArrayBuffer) {
    try {
      return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
    } catch (cause) {
      throw new Error("Nothing was imported. The file is not UTF-8: save it as UTF-8, and try again.", { cause });
    }
  }

  function parse(line: string, index: number) {
    try {
      const message: Message | null = JSON.parse(line);
      if (!isExported(message))
        throw new Error("it is not an exported message. Import takes a file saved with Export.");
      const parts = [message.key, message.value, ...message.headers.map((header) => header.value)];
      if (parts.some((part) => part?.truncated)) throw new Error("it is not a complete exported message");
      // Decoded text can be far larger than the stored bytes.
      for (const part of parts) if (part?.base64) part.text = null;
      return message;
    } catch (cause) {
      throw new Error(`Nothing was imported. Line ${index + 1}: ${asError(cause).message}`, { cause });
    }
  }

  async function run(form: Form, signal: AbortSignal) {
    const [url, file] = [api("messages/import", { kind, name }), form.data.get("file") as File];
    if (file.size > MAX_MIB << 20) throw new Error(`The file is larger than ${MAX_MIB} MiB.`);
    const lines = decode(await file.arrayBuffer()).split("\n");
    const messages = lines.flatMap((line, index) => (line.trim() ? parse(line, index) : []));
    const placement = form.data.has("partitions") ? {} : { partition: null };
    // After an error, submitting the same file continues where it stopped.
    for (; published < messages.length && !signal.aborted; published++) {
      const { duplicate, omitted } = await post<Imported>(url, { ...messages[published], ...placement });
      for (const remark of duplicate ? ["skipped as duplicates"] : omitted.map((part) => OMITTED[part]))
        remarks[remark] = (remarks[remark] ?? 0) + 1;
    }
    const details = Object.entries(remarks).map(([remark, times]) => `, ${count(times)} ${remark}`);
    return `Imported ${plural(published, "message")}${details.join("")}`;
  }
</script>

<Action label="Import" title="Import messages" right="messages" {run} onopen={restart} onedit={restart}>
  <p class="muted">
    {#if kind === "retained"}Publishes the messages of an exported file as the retained values of their topics.
    {:else}Publishes the messages of an exported file to this {kind}, in order, with new times and positions.{/if}
  </p>
  <input type="file" name="file" aria-label="Exported file" required />
  {#if kind === "topic"}
    <label class="row">
      <input type="checkbox" name="partitions" checked />
      Keep each record's partition, if this topic has it
    </label>
  {/if}
  {#if published}<p>{count(published)} published</p>{/if}
</Action>
