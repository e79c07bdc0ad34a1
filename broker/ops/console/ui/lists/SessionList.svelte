<script lang="ts">
  import type { MqttSession } from "../api/objects";
  import Filter from "../components/Filter.svelte";
  import List from "../components/List.svelte";
  import { lag, link, node, type Column } from "../lib/cells";
  import { time } from "../lib/format";
  import { route } from "../lib/route.svelte";
  import { sessionState } from "./states";

  const columns: Column<MqttSession>[] = [
    { label: "Client ID", sort: "name", cell: (row) => link("session", row.name) },
    { label: "State", cell: sessionState },
    { label: "Since", cell: (row) => time(row.since) },
    { label: "Node", cell: (row) => node(row.node) },
    { label: "Subscriptions", numeric: true, cell: (row) => row.subscriptions },
    { label: "In flight", numeric: true, cell: (row) => row.inflight },
    { label: "Backlog", sort: "backlog", numeric: true, cell: (row) => lag(row.backlog) },
  ];
</script>

<List
  path="mqtt/sessions"
  noun="sessions"
  icon="session"
  {columns}
  key={(row) => row.name}
  filter={{ connected: route.params.connected }}
  hint="A session appears when an MQTT client connects. A persistent one stays while its client is offline."
>
  {#snippet tools()}<Filter
      param="connected"
      label="State"
      options={{ "": "All states", true: "Connected", false: "Offline" }}
    />{/snippet}
</List>
