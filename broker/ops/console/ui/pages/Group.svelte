<script lang="ts">
  import Delete from "../actions/Delete.svelte";
  import ResetOffsets from "../actions/ResetOffsets.svelte";
  import { api } from "../api/client";
  import type { Group } from "../api/objects";
  import Card from "../components/Card.svelte";
  import Figures from "../components/Figures.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Table from "../components/Table.svelte";
  import Warnings from "../components/Warnings.svelte";
  import Charts from "../history/Charts.svelte";
  import { code, lag, link, type Column } from "../lib/cells";
  import { downloadCsv } from "../lib/download";
  import { perSecond } from "../lib/format";
  import { Resource } from "../lib/resource.svelte";
  import { route } from "../lib/route.svelte";
  import MemberList from "../lists/MemberList.svelte";
  import { consumed, groupState, isShareGroup, memberLink } from "../lists/states";

  const { name = "" } = route.params;
  const resource = new Resource<Group>(() => api("group", { name }));

  const members = $derived(new Map(resource.data?.member_list.map((member) => [member.id, member])));

  function owner(id: string | null) {
    const member = members.get(id ?? "");
    return member && [memberLink(member), code(member.host)];
  }

  const isShare = $derived(!!resource.data && isShareGroup(resource.data));

  type PartitionColumn = Column<Group["partitions"][number]>;
  const ownerColumn: PartitionColumn = { label: "Owner", cell: (row) => owner(row.owner) };
  const shareColumns: PartitionColumn[] = [
    { label: "In flight", numeric: true, cell: (row) => row.share?.in_flight },
    { label: "Redelivered", numeric: true, cell: (row) => row.share?.redelivered },
    { label: "Awaiting dead letter", numeric: true, cell: (row) => row.share?.awaiting_dead_letter },
  ];
  const columns: PartitionColumn[] = $derived([
    { label: "Topic", cell: (row) => link("topic", row.topic) },
    { label: "Partition", numeric: true, cell: (row) => row.partition },
    {
      label: isShare ? "Start offset" : "Committed offset",
      numeric: true,
      cell: (row) => (row.committed ? row.offset : null),
    },
    { label: "End offset", numeric: true, cell: (row) => row.end_offset },
    { label: "Lag", numeric: true, cell: (row) => lag(row.lag) },
    ...(isShare ? shareColumns : [ownerColumn]),
  ]);
  const settingColumns: Column<[string, string]>[] = [
    { label: "Setting", cell: ([name]) => code(name) },
    { label: "Value", cell: ([, value]) => value },
  ];
</script>

<Loaded {resource}>
  {#snippet content(group)}
    <Heading title={name} about={[isShare ? "Kafka share group" : "Kafka consumer group", groupState(group)]}>
      <Delete noun="group" {name} list="lag" loses={isShare ? "progress" : "committed offsets"} />
      <ResetOffsets target={{ group: name }} topics={group.topics} />
    </Heading>
    <Warnings warnings={group.warnings} />
    <Figures
      figures={{
        Lag: group.lag,
        ...(isShare && {
          "In flight": group.share?.in_flight,
          Redelivered: group.share?.redelivered,
          "Awaiting dead letter": group.share?.awaiting_dead_letter,
        }),
        Consumed: perSecond(resource.rate(consumed)),
        Members: group.members,
        Topics: group.topics.length,
      }}
    />
    {#if !isShare}<Charts kind="group" {name} />{/if}
    <MemberList {group} />
    <Card title="Partitions">
      {#snippet tools()}<button class="quiet" onclick={() => downloadCsv("lag", columns, group.partitions)}>
          Export CSV
        </button>{/snippet}
      <Table rows={group.partitions} {columns} />
    </Card>
    {#if group.settings}
      <Card title="Settings changed from the defaults">
        <Table rows={Object.entries(group.settings)} columns={settingColumns} />
      </Card>
    {/if}
  {/snippet}
</Loaded>
