<script lang="ts">
  import type { Snippet } from "svelte";
  import Replay from "../actions/Replay.svelte";
  import { asError } from "../api/client";
  import type { Data, Message, Source } from "../api/data";
  import Card from "../components/Card.svelte";
  import Facts from "../components/Facts.svelte";
  import Icon from "../components/Icon.svelte";
  import Notice from "../components/Notice.svelte";
  import { badge, type Cell, code, link } from "../lib/cells";
  import { capitalize, time, zone } from "../lib/format";
  import { messageId } from "./data";
  import Payload from "./Payload.svelte";
  import { readInFull } from "./reader.svelte";

  const {
    source,
    preview,
    onclose,
    children,
  }: { source?: Source; preview: Message; onclose: () => void; children?: Snippet } = $props();
  let message = $derived(preview);
  let error = $state("");
  const { key, value, headers, properties, dead_letter, trace } = $derived(message);
  const truncated = $derived([key, value, ...headers.map((header) => header.value)].some((data) => data?.truncated));

  const label = (property: string) =>
    capitalize(property.replaceAll("_", " ").replace(/\bid$/, "ID").replace(/^qos$/, "QoS"));

  function inline(data: Data | null): Cell {
    return (
      data && [
        code(data.text ?? data.base64),
        data.text === null && badge("base64"),
        data.truncated && badge("truncated", "warning"),
      ]
    );
  }

  async function loadAll(source: Source) {
    try {
      message = await readInFull(source, preview);
      error = "";
    } catch (thrown) {
      error = asError(thrown).message;
    }
  }
</script>

<Card title="Message {messageId(message)}">
  {#snippet tools()}
    {#if truncated && source}<button onclick={() => loadAll(source)}>Load in full</button>{/if}
    {#if dead_letter && source?.kind === "queue" && source.name}<Replay queue={source.name} {message} />{/if}
    {@render children?.()}
    <button class="quiet" aria-label="Close message" onclick={onclose}><Icon name="close" /></button>
  {/snippet}
  <div class="stack padded">
    {#if error}<Notice tone="critical">{error}</Notice>{/if}
    <Facts
      padded={false}
      facts={{
        [`Time (${zone()})`]: { text: time(message.time), title: message.time },
        Address: code(message.address),
        ...(key && { Key: inline(key) }),
        ...(trace && {
          "Trace ID": [
            trace.url
              ? { text: trace.id, href: trace.url, external: true, title: "Open in the trace viewer" }
              : code(trace.id),
            !trace.sampled && badge("not sampled"),
          ],
        }),
        ...(dead_letter && {
          "Dead letter from": [link("queue", dead_letter.queue), badge(dead_letter.reason, "warning")],
        }),
        ...Object.fromEntries(Object.entries(properties).map(([name, text]) => [label(name), text])),
      }}
    />
    {#if value}<Payload data={value} file="message-{message.position}.bin" />{:else}<p class="muted">
        This is a tombstone: it has no value.
      </p>{/if}
    {#if headers.length}
      <h3>Headers</h3>
      <Facts padded={false} facts={headers.map((header): [string, Cell] => [header.name, inline(header.value)])} />
    {/if}
  </div>
</Card>
