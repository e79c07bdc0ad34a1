<script lang="ts">
  import { api } from "../api/client";
  import type { Flow } from "../api/data";
  import Card from "../components/Card.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Notice from "../components/Notice.svelte";
  import Value from "../components/Value.svelte";
  import { protocol } from "../lib/cells";
  import { capitalize, plural } from "../lib/format";
  import { PROTOCOL_IDS } from "../lib/protocols";
  import type { Params } from "../lib/query";
  import { Resource } from "../lib/resource.svelte";
  import { href } from "../lib/route.svelte";
  import Graph from "./Graph.svelte";
  import { KINDS } from "./kinds";

  const { entry }: { entry: Params } = $props();
  const resource = new Resource<Flow>(() => api("flow", entry));
  const nodes = $derived(resource.data?.nodes ?? []);
  const rate = (id: string) => resource.rate((flow) => flow.nodes.find((node) => node.id === id)?.total);
  const rates = $derived(new Map(nodes.map(({ id }) => [id, rate(id)])));
  const stores = $derived(nodes.filter((node) => KINDS[node.kind].role === "store").length);
  const readers = $derived(nodes.filter((node) => KINDS[node.kind].role === "reader").length);
  const exports = $derived(nodes.filter((node) => node.kind === "stream_export").map((node) => node.id));
  const isImporter = (id: string) => resource.data?.edges.some((edge) => edge.to === id && exports.includes(edge.from));
  const crossings = $derived(
    nodes.filter(({ id, kind, inactive }) => isImporter(id) || (kind === "service_import" && !inactive)).length,
  );
  const beyond = $derived(crossings ? `, and leaves the account by ${plural(crossings, "import")}` : "");
  const protocols = $derived(PROTOCOL_IDS.filter((id) => nodes.some((node) => node.protocol === id)));
</script>

<Loaded {resource}>
  {#snippet content(flow)}
    {#each flow.warnings as warning, index (index)}<Notice>{capitalize(warning)}</Notice>{/each}
    {#if entry.kind === "topic" && !entry.key && flow.warnings.length}
      <p class="muted">
        This is the flow of a record without a key. <a href={href("flow", { ...entry, key: "example" })}>
          Show it with a key
        </a>
      </p>
    {/if}
    {#each flow.nodes.filter((node) => node.inactive) as { id, name, inactive } (id)}
      <Notice>The import of {name} is inactive: {inactive}</Notice>
    {/each}
    {#if !stores && !readers && !crossings}<Notice>
        No destination or subscriber that you can see matches this message.
      </Notice>{/if}
    <Card title="Reaches {plural(stores, 'destination')} and {plural(readers, 'consumer')}{beyond}">
      {#snippet tools()}<Value cell={protocols.map(protocol)} />{/snippet}
      <Graph {flow} {rates} />
      <footer>
        <small>Rates and lag cover all traffic of each step. Point at a step to highlight its path.</small>
      </footer>
    </Card>
  {/snippet}
</Loaded>
