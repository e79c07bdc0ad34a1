<script lang="ts">
  import { api, post } from "../api/client";
  import type { EntryKind } from "../api/data";
  import type { U64 } from "../api/objects";
  import DurationField from "../components/DurationField.svelte";
  import Field from "../components/Field.svelte";
  import Pairs from "../components/Pairs.svelte";
  import type { Form } from "../lib/form";
  import { ENTRY_KINDS } from "../lib/protocols";
  import Action from "./Action.svelte";

  const {
    kind: presetKind = "subject",
    name,
    key,
    retain,
  }: { kind?: EntryKind; name?: string; key?: string; retain?: boolean } = $props();
  let kind = $state<EntryKind>("subject");
  let payload = $state("");
  const amqp = $derived(kind === "exchange" || kind === "queue");

  const TEXTS = ["kind", "name", "key", "encoding", "content_type", "correlation_id", "reply_to"];
  const NUMBERS = ["partition", "schema_id", "qos", "expiry_ms", "priority"];

  async function run(form: Form) {
    const { position } = await post<{ position: U64 | null }>(api("messages"), {
      ...Object.fromEntries(TEXTS.map((field) => [field, form.text(field)])),
      ...Object.fromEntries(NUMBERS.map((field) => [field, form.number(field)])),
      payload: form.data.has("tombstone") ? null : payload,
      retain: form.data.has("retain") || undefined,
      headers: form.pairs("headers").map(([name, value]) => ({ name, value })),
    });
    return `Published to ${form.text("name")}${position ? ` at position ${position}` : ""}`;
  }
</script>

<Action
  label="Publish"
  title="Publish a message"
  icon="send"
  variant="primary"
  right="messages"
  {run}
  onopen={() => (kind = presetKind)}
>
  <div class="fields">
    <Field name="kind" label="Destination" options={ENTRY_KINDS} bind:value={kind} />
    <Field name="name" label="Name" value={name} required />
    {#if kind === "topic" || kind === "exchange"}<Field name="key" label={amqp ? "Routing key" : "Key"} value={key} />
    {:else if kind === "mqtt"}<Field name="qos" label="QoS" options={["0", "1", "2"]} value="1" />{/if}
  </div>
  <textarea aria-label="Payload" placeholder="Payload" rows="7" spellcheck="false" bind:value={payload}></textarea>
  {#if kind === "mqtt"}
    <label class="row">
      <input type="checkbox" name="retain" checked={retain} />
      Retain
    </label>
  {:else if kind === "topic"}
    <label class="row">
      <input type="checkbox" name="tombstone" />
      Send a tombstone instead of the payload
    </label>
  {/if}
  <div class="fields">
    <Field name="encoding" label="Encoding" options={{ text: "Text", base64: "Base64" }} />
    <Field name="content_type" label="Content type" />
    <Field name="correlation_id" label="Correlation ID" />
    <Field name="reply_to" label={kind === "mqtt" ? "Response topic" : "Reply to"} />
    {#if kind === "topic"}
      <Field name="partition" label="Partition" placeholder="By key" integer />
      <Field name="schema_id" label="Schema ID" hint="Encodes a JSON payload" integer />
    {/if}
    {#if amqp || kind === "mqtt"}<DurationField name="expiry_ms" label="Expiry (ms)" unit="ms" />{/if}
    {#if amqp}<Field name="priority" label="Priority" integer />{/if}
  </div>
  <Pairs name="headers" noun={kind === "mqtt" ? "user property" : "header"} />
</Action>
