<script lang="ts">
  import type { ClusterNode } from "../api/cluster";
  import Card from "../components/Card.svelte";
  import Table from "../components/Table.svelte";
  import { badge, type Column, lag, node } from "../lib/cells";
  import { bytes, time, zone } from "../lib/format";

  const { nodes }: { nodes: ClusterNode[] } = $props();
  const rows = $derived(nodes.filter(({ stats, state }) => stats && state !== "no-streams"));

  const minute = (value: string | null) => value && time(value).slice(0, 16);

  function scrub({ stats }: ClusterNode) {
    if (!stats?.integrity) return null;
    const { scrubbing, verified_bytes, total_bytes, scrub_due } = stats.integrity;
    if (!scrubbing) return scrub_due ? `Due ${minute(scrub_due)}` : "On request";
    return [badge("Running", "accent"), `${bytes(verified_bytes)} of ${bytes(Math.max(total_bytes, verified_bytes))}`];
  }

  const columns: Column<ClusterNode>[] = [
    { label: "Node", cell: ({ name }) => node(name) },
    { label: "Scrub", cell: scrub },
    {
      label: "Last completed",
      cell: ({ stats }) => stats?.integrity && (minute(stats.integrity.scrub_completed) ?? "Never"),
    },
    { label: "Damage found", numeric: true, cell: ({ stats }) => stats?.integrity?.damage_found },
    { label: "Repaired", numeric: true, cell: ({ stats }) => stats?.integrity?.damage_repaired },
    { label: "Outstanding", numeric: true, cell: ({ stats }) => lag(stats?.integrity?.damage_outstanding ?? null) },
    { label: "Pending erasures", numeric: true, cell: ({ stats }) => stats?.integrity?.pending_erasures },
  ];
</script>

<Card title="Data integrity">
  {#snippet tools()}<small>Damage since each node started · {zone()} time</small>{/snippet}
  <Table {rows} {columns} />
</Card>
