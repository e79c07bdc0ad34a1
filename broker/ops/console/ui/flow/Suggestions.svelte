<script lang="ts">
  import { api } from "../api/client";
  import type { Binding, Page, Stream, Topic } from "../api/objects";
  import Empty from "../components/Empty.svelte";
  import Icon from "../components/Icon.svelte";
  import { exampleSubject } from "../lib/protocols";
  import { Resource } from "../lib/resource.svelte";
  import { href } from "../lib/route.svelte";

  const sample = <T,>(path: string) =>
    new Resource<Page<T>>(
      () => api(path, { limit: 6 }),
      () => 0,
    );
  const topics = sample<Topic>("topics");
  const streams = sample<Stream>("streams");
  const bindings = sample<Binding>("bindings");
</script>

<div class="card">
  <Empty
    icon="flow"
    title="Where does a message go?"
    hint="Enter a subject, topic or routing key to see every stream, queue, topic and consumer that it reaches. Nothing is published."
  >
    <div class="row">
      {#each topics.data?.items ?? [] as { name } (name)}
        <a class="button" href={href("flow", { kind: "topic", name, key: "example" })}>
          <Icon name="topic" />
          <span class="clip">{name}</span>
        </a>
      {/each}
      {#each streams.data?.items.flatMap((stream) => stream.subjects.slice(0, 1)) ?? [] as subject (subject)}
        <a class="button" href={href("flow", { name: exampleSubject(subject) })}>
          <Icon name="stream" />
          <span class="clip">{subject}</span>
        </a>
      {/each}
      {#each bindings.data?.items ?? [] as { id, source, routing_key } (id)}
        <a
          class="button"
          href={href("flow", { kind: "exchange", name: source, key: routing_key.replace(/[*#]/g, "example") })}
        >
          <Icon name="exchange" />
          <span class="clip">{routing_key || source}</span>
        </a>
      {/each}
    </div>
  </Empty>
</div>

<style>
  .row {
    justify-content: center;
    max-width: 44rem;
  }
  a {
    max-width: 16rem;
  }
</style>
