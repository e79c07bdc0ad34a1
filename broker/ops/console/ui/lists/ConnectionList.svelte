<script lang="ts">
  import type { Connection } from "../api/objects";
  import Filter from "../components/Filter.svelte";
  import List from "../components/List.svelte";
  import { badge, code, flags, link, node, protocol, type Column } from "../lib/cells";
  import { bytes, nodeName } from "../lib/format";
  import { PROTOCOL_IDS, PROTOCOLS } from "../lib/protocols";
  import { route } from "../lib/route.svelte";
  import { getMonitor } from "../overview/monitor.svelte";
  import { clientName } from "./states";

  const { queue }: { queue?: string } = $props();
  const { overview } = getMonitor();
  const protocols = Object.fromEntries(PROTOCOL_IDS.map((id) => [id, PROTOCOLS[id].label]));
  const nodes = $derived(Object.fromEntries(overview.data?.nodes.map(({ name }) => [name, nodeName(name)]) ?? []));

  const columns: Column<Connection>[] = [
    {
      label: "Client",
      sort: "name",
      cell: (row) => link("connection", clientName(row), { id: row.id }),
    },
    { label: "Protocol", cell: (row) => [protocol(row.protocol), flags({ TLS: row.tls })] },
    { label: "User", cell: (row) => row.user },
    { label: "Address", cell: (row) => (row.embedded ? badge("Embedded") : code(row.address)) },
    { label: "Node", cell: (row) => node(row.node) },
    { label: "Subscriptions", sort: "subscriptions", numeric: true, cell: (row) => row.subscriptions },
    { label: "In", rate: (row) => row.messages_in },
    { label: "Out", rate: (row) => row.messages_out },
    { label: "Pending", sort: "pending_bytes", numeric: true, cell: (row) => bytes(row.pending_bytes) },
  ];
</script>

<List
  path="connections"
  icon="connection"
  {columns}
  key={(row) => row.id}
  filter={{ queue, protocol: route.params.protocol, node: route.params.node }}
  hint={queue
    ? "No client is consuming from this queue."
    : "Clients of all protocols appear here while they are connected."}
>
  {#snippet tools()}
    <Filter param="protocol" label="Protocol" options={{ "": "All protocols", ...protocols }} />
    <Filter param="node" label="Node" options={{ "": "All nodes", ...nodes }} />
  {/snippet}
</List>
