<script lang="ts">
  import type { ClusterNode } from "../api/cluster";
  import Card from "../components/Card.svelte";
  import Table from "../components/Table.svelte";
  import { badge, type Column, link } from "../lib/cells";
  import { bytes, duration, nodeName, sum } from "../lib/format";
  import { getMonitor } from "./monitor.svelte";

  const { nodes }: { nodes: ClusterNode[] } = $props();
  const { overview } = getMonitor();

  function status({ online, stats, state }: ClusterNode) {
    if (!online) return badge("Offline", "critical");
    if (!stats) return badge("No answer", "warning");
    return state === "active" ? badge("Online", "good") : badge(state, "warning");
  }

  function cpu({ name, stats }: ClusterNode) {
    const msPerSecond = overview.rate((data) => {
      const seconds = data.nodes.find((node) => node.name === name)?.stats?.cpu_seconds;
      return seconds && Math.round(seconds * 1000);
    });
    return stats && msPerSecond !== null && `${(msPerSecond / 10 / stats.cores).toFixed(1)}%`;
  }

  const columns: Column<ClusterNode>[] = [
    {
      label: "Node",
      cell: ({ name, zone }) => [link("connections", nodeName(name), { node: name }), zone && badge(zone)],
    },
    {
      label: "Status",
      cell: (node) => [status(node), nodes.length > 1 && node.metadata_leader && badge("Controller")],
    },
    { label: "Version", cell: ({ stats }) => stats?.version },
    {
      label: "Uptime",
      cell: ({ stats }) => stats && duration(Math.round((stats.time_ms - Date.parse(stats.started)) / 1000)),
    },
    {
      label: "Connections",
      numeric: true,
      cell: ({ stats }) => stats && sum(Object.values(stats.protocols).map((traffic) => traffic.connections)),
    },
    { label: "CPU", numeric: true, cell: cpu },
    { label: "Memory", numeric: true, cell: ({ stats }) => bytes(stats?.memory_bytes) },
    { label: "Disk free", numeric: true, cell: ({ stats }) => bytes(stats?.disk_free_bytes) },
    { label: "Open files", numeric: true, cell: ({ stats }) => stats?.open_files },
    {
      label: "Raft replicas",
      numeric: true,
      cell: ({ stats }) => stats && `${stats.groups} (${stats.groups_led} leading)`,
    },
  ];
</script>

<Card title="Nodes"><Table rows={nodes} {columns} /></Card>
