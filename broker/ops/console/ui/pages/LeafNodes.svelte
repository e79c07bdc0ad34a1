<script lang="ts">
  import type { LeafLink } from "../api/objects";
  import Heading from "../components/Heading.svelte";
  import List from "../components/List.svelte";
  import { badge, type Cell, code, type Column, node } from "../lib/cells";
  import { bytes, capitalize, time } from "../lib/format";

  const STATES = {
    connected: badge("Connected", "good"),
    connecting: badge("Connecting", "warning"),
    disabled: badge("Disabled"),
  };

  const ifLinked = (cell: (row: LeafLink) => Cell) => (row: LeafLink) => row.state === "connected" && cell(row);

  const columns: Column<LeafLink>[] = [
    {
      label: "Peer",
      sort: "name",
      cell: (row) => [
        node(row.name),
        row.role && badge(row.role),
        row.domain && badge(`domain ${row.domain}`),
        row.tls && badge("TLS"),
      ],
    },
    {
      label: "State",
      sort: "state",
      cell: (row) => [{ ...STATES[row.state], title: `Since ${time(row.since)}` }, row.error && capitalize(row.error)],
    },
    { label: "Account", cell: (row) => row.account },
    { label: "Node", cell: (row) => node(row.node) },
    { label: "Address", cell: (row) => code(row.address) },
    { label: "RTT", numeric: true, cell: (row) => row.rtt_ms !== null && `${row.rtt_ms.toFixed(1)} ms` },
    { label: "Received", numeric: true, cell: ifLinked((row) => row.in_messages) },
    { label: "Sent", numeric: true, cell: ifLinked((row) => row.out_messages) },
    { label: "Rate", rate: (row) => (row.state === "connected" ? row.in_messages + row.out_messages : null) },
    { label: "Pending", sort: "pending", numeric: true, cell: ifLinked((row) => bytes(row.pending_bytes)) },
  ];
</script>

<Heading title="Leaf nodes" about="Links to hubs and from leaves, and the remotes that are not connected." />
<List
  path="leafnodes"
  noun="leaf links"
  icon="leaf"
  {columns}
  key={(row) => JSON.stringify([row.node, row.id, row.account, row.name])}
  hint="Set a port or add a remote under “leafnodes” in the configuration file."
/>
