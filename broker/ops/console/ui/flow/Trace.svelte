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
  import Graph from "./Graph.svelte";
  import { KINDS } from "./kinds";

  const { entry }: { entry: Params } = $props();
  const resource = new Resource<Flow>(() => api("flow", entry));
  const nodes = $derived(resource.data?.nodes ?? []);
  const rate = (id: string) => resource.rate((flow) => flow.nodes.find((node) => node.id === id)?.total);
  const rates = $derived(new Map(nodes.map(({ id }) => [id, rate(id)])));
  const stores = $derived(nodes.filter((node) => KINDS[node.kind].role === "store").length);
  const readers = $derived(nodes.filter((node) => KINDS[node.kind].role === "reader").length);
  const protocols = $derived(PROTOCOL_IDS.filter((id) => nodes.some((node) => node.protocol === id)));
</script>

<Loaded {resource}>
  {#snippet content(flow)}
    {#each flow.warnings as warning, index (index)}<Notice>{capitalize(warning)}</Notice>{/each}
    {#if !stores && !readers}<Notice>No destination or subscriber that you can see matches this message.</Notice>{/if}
    <Card title="Reaches {plural(stores, 'destination')} and {plural(readers, 'consumer')}">
      {#snippet tools()}<Value cell={protocols.map(protocol)} />{/snippet}
      <Graph {flow} {rates} />
      <footer>
        <small>Rates and lag cover all traffic of each step. Point at a step to highlight its path.</small>
      </footer>
    </Card>
  {/snippet}
</Loaded>
