<!-- @component One level of the retained tree. Only open levels are loaded. -->
<script lang="ts">
  import { SvelteSet } from "svelte/reactivity";
  import { api } from "../api/client";
  import type { Message, RetainedLevel } from "../api/data";
  import Empty from "../components/Empty.svelte";
  import Icon from "../components/Icon.svelte";
  import Loaded from "../components/Loaded.svelte";
  import { plural } from "../lib/format";
  import { Resource } from "../lib/resource.svelte";
  import Branch from "./Branch.svelte";
  import { summary } from "./data";

  const { parent, after, onselect }: { parent?: string; after?: string; onselect: (message: Message) => void } =
    $props();
  const branch = new Resource<RetainedLevel>(
    () => api("retained", { parent, after }),
    () => 5000,
  );
  const open = new SvelteSet<string>();
  let continued = $state(false);
</script>

<Loaded resource={branch}>
  {#snippet content({ items, next, complete })}
    {#each items as { level, topic, descendants, message } (topic)}
      <div class="level" data-row>
        {#if descendants}
          <button class="plain" aria-expanded={open.has(topic)} onclick={() => open.delete(topic) || open.add(topic)}>
            <Icon name={open.has(topic) ? "down" : "right"} />
            <strong class="clip">{level || "(empty)"}</strong>
            <small>{plural(descendants, "value")}</small>
          </button>
        {/if}
        {#if message}
          <button class="plain" onclick={() => onselect(message)}>
            <Icon name="message" />{#if !descendants}<span class="clip">{level || "(empty)"}</span>{/if}
            <code class="clip muted grow">{summary(message.value)}</code>
          </button>
        {/if}
      </div>
      {#if descendants && open.has(topic)}<div class="children"><Branch parent={topic} {onselect} /></div>{/if}
    {:else}
      <Empty
        icon="tree"
        title="No retained messages"
        hint="Publish over MQTT with the retain flag to keep the last value of a topic."
      />
    {/each}
    {#if !complete}<p><small>This level is too large to count in full.</small></p>{/if}
    {#if next !== null}
      {#if continued}<Branch {parent} after={next} {onselect} />{:else}<button
          class="quiet"
          onclick={() => (continued = true)}
        >
          Show more
        </button>{/if}
    {/if}
  {/snippet}
</Loaded>

<style>
  .level {
    display: flex;
    border-radius: 6px;
    &:hover {
      background: var(--subtle);
    }
  }
  button.plain {
    flex: auto;
    justify-content: start;
    gap: 8px;
    padding: 6px 8px;
    text-align: left;
  }
  .children {
    margin-left: 16px;
    padding-left: 8px;
    border-left: 1px solid var(--line);
  }
</style>
