<script lang="ts">
  import type { ClusterNode, Overview } from "../api/cluster";
  import Card from "../components/Card.svelte";
  import Table from "../components/Table.svelte";
  import { badge, type Column, lag, node } from "../lib/cells";
  import { bytes, sum } from "../lib/format";

  const { nodes, alarms }: Pick<Overview, "nodes" | "alarms"> = $props();
  const rows = $derived(nodes.filter(({ stats }) => stats?.tier_requests));
  const ALARMS = { bucket_unavailable: "Bucket unavailable", object_damaged: "Object damaged" };

  function status({ name }: ClusterNode) {
    const badges = Object.entries(ALARMS).flatMap(([kind, label]) => {
      const raised = alarms.find((alarm) => alarm.node === name && alarm.kind === kind);
      return raised ? [badge(label, raised.severity)] : [];
    });
    return badges.length ? badges : badge("No alarms", "good");
  }

  const total = ({ stats }: ClusterNode, counter: "requests" | "errors") =>
    sum(Object.values(stats?.tier_requests ?? {}).map((counts) => counts[counter]));

  const columns: Column<ClusterNode>[] = [
    { label: "Node", cell: ({ name }) => node(name) },
    { label: "Status", cell: status },
    { label: "Requests", numeric: true, cell: (row) => total(row, "requests") },
    { label: "Errors", numeric: true, cell: (row) => lag(total(row, "errors")) },
    { label: "Uploaded", numeric: true, cell: ({ stats }) => bytes(stats?.tier_requests?.put?.bytes) },
    { label: "Downloaded", numeric: true, cell: ({ stats }) => bytes(stats?.tier_requests?.get?.bytes) },
  ];
</script>

{#if rows.length}
  <Card title="Tiered storage">
    {#snippet tools()}<small>Since each node started</small>{/snippet}
    <Table {rows} {columns} />
  </Card>
{/if}
