<script lang="ts">
  import type { Bridge } from "../api/objects";
  import Heading from "../components/Heading.svelte";
  import List from "../components/List.svelte";
  import { badge, type Cell, code, type Column, lag, node } from "../lib/cells";
  import { capitalize, count, time } from "../lib/format";

  const STATES = {
    connected: badge("Connected", "good"),
    connecting: badge("Connecting", "warning"),
    waiting: badge("Retrying", "warning"),
    given_up: badge("Given up", "critical"),
    elsewhere: badge("Not running", "critical"),
  };

  function problems(bridge: Bridge): Cell {
    const undeliverable = bridge.in.undeliverable + bridge.out.undeliverable;
    return [
      bridge.error && capitalize(bridge.error),
      bridge.in.stalled && badge("This broker is full", "warning"),
      bridge.out.stalled && badge("The peer is full", "warning"),
      undeliverable > 0 && badge(`${count(undeliverable)} undeliverable`, "warning"),
      bridge.refused_filters.map(({ filter, by, reason }) => ({
        ...badge(`${filter} refused`, "warning"),
        title: `Refused by ${by}: ${reason}`,
      })),
    ];
  }

  const columns: Column<Bridge>[] = [
    { label: "Bridge", sort: "name", cell: (row) => row.name },
    { label: "Peer", cell: (row) => code(row.address) },
    { label: "State", cell: (row) => ({ ...STATES[row.state], title: `Since ${time(row.since_ms)}` }) },
    { label: "Node", cell: (row) => node(row.node) },
    { label: "Waiting", sort: "waiting", numeric: true, cell: (row) => lag(row.waiting) },
    { label: "Received", numeric: true, cell: (row) => row.in.messages },
    { label: "Sent", numeric: true, cell: (row) => row.out.messages },
    { label: "Rate", rate: (row) => row.in.messages + row.out.messages },
    { label: "Problems", cell: problems },
  ];
</script>

<Heading title="MQTT bridges" about="Connections that forward topics to and from other MQTT brokers." />
<List
  path="mqtt/bridges"
  noun="bridges"
  icon="bridge"
  {columns}
  key={(row) => row.name}
  hint="Add a bridge under “bridges” in the configuration file, and reload it."
/>
