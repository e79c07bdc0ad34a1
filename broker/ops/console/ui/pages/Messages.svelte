<script lang="ts">
  import Publish from "../actions/Publish.svelte";
  import { api } from "../api/client";
  import type { Source } from "../api/data";
  import type { Page } from "../api/objects";
  import Empty from "../components/Empty.svelte";
  import Field from "../components/Field.svelte";
  import Heading from "../components/Heading.svelte";
  import { Resource } from "../lib/resource.svelte";
  import { href, navigate, route } from "../lib/route.svelte";
  import Browser from "../messages/Browser.svelte";

  const source = { kind: route.params.kind ?? "topic", name: route.params.name } as Source;
  const KINDS = { topic: "Topic", stream: "Stream", queue: "Queue", bucket: "Bucket" };
  let kind = $state(source.kind);
  let name = $state(source.name ?? "");
  const matches = new Resource<Page<{ name: string; kind?: string }>>(
    () => api(`${kind}s`, { search: name, limit: 8 }),
    () => 0,
  );
  // Object stores have no keys to browse. Their own page shows their stream.
  const names = $derived(
    new Set(matches.data?.items.filter((item) => item.kind !== "object").map((item) => item.name)),
  );

  function submit(event: SubmitEvent) {
    event.preventDefault();
    navigate("messages", { kind, name });
  }
</script>

<Heading title="Messages" about="Read any topic, stream, queue or bucket without consuming from it.">
  <Publish {...source.kind === "topic" || source.kind === "queue" ? { kind: source.kind, name: source.name } : {}} />
</Heading>
<form class="card padded row" onsubmit={submit}>
  <Field name="kind" label="Source" options={KINDS} bind:value={kind} />
  <div class="grow"><Field name="name" label="Name" list="names" bind:value={name} required /></div>
  <datalist id="names">
    {#each names as value (value)}<option {value}></option>{/each}
  </datalist>
  <button>Open</button>
</form>
{#if source.name}<Browser {...source} />{:else}
  <div class="card">
    <Empty
      icon="message"
      title="Choose a {kind}"
      hint="Seek by time, follow new messages, and read JSON, Avro and Protobuf."
    >
      <div class="row">
        {#each names as name (name)}<a class="button" href={href("messages", { kind, name })}>
            <span class="clip">{name}</span>
          </a>{/each}
      </div>
    </Empty>
  </div>
{/if}

<style>
  form {
    align-items: end;
  }
  a {
    max-width: 16rem;
  }
</style>
