<script lang="ts">
  import type { Queue } from "../api/objects";
  import List from "../components/List.svelte";
  import { badge, link, replicas, type Column } from "../lib/cells";
  import { bytes } from "../lib/format";

  const { policy }: { policy?: string } = $props();

  const columns: Column<Queue>[] = [
    { label: "Name", sort: "name", cell: (row) => link("queue", row.name) },
    { label: "Type", cell: (row) => badge(row.type) },
    { label: "Ready", sort: "messages", numeric: true, cell: (row) => row.counts?.ready },
    { label: "Unacked", numeric: true, cell: (row) => row.counts?.unacknowledged },
    { label: "Consumers", numeric: true, cell: (row) => row.counts?.consumers },
    { label: "In", rate: (row) => row.counts?.published },
    { label: "Out", rate: (row) => row.counts?.delivered },
    { label: "Size", sort: "bytes", numeric: true, cell: (row) => bytes(row.stats?.bytes) },
    { label: "Replicas", cell: (row) => replicas(row.stats) },
  ];
</script>

<List
  path="queues"
  icon="queue"
  {columns}
  key={(row) => row.name}
  filter={{ policy }}
  hint={policy
    ? "No queue matches this policy, or those that do have one with a higher priority."
    : "A queue hands each message to one consumer. Create one, or declare it from an AMQP or STOMP client."}
/>
