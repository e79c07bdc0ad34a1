<script lang="ts">
  import Disconnect from "../actions/Disconnect.svelte";
  import { api } from "../api/client";
  import type { Connection } from "../api/objects";
  import Card from "../components/Card.svelte";
  import Facts from "../components/Facts.svelte";
  import Figures from "../components/Figures.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Table from "../components/Table.svelte";
  import { code, flags, link, node, protocol, type Column } from "../lib/cells";
  import { bytes, perSecond, plural, ranges, time } from "../lib/format";
  import { Resource } from "../lib/resource.svelte";
  import { route } from "../lib/route.svelte";
  import { clientName } from "../lists/states";

  const { id = "" } = route.params;
  const resource = new Resource<Connection>(() => api("connection", { id }));

  const columns: Column<Connection["subscription_list"][number]>[] = [
    { label: "Target", cell: (row) => (row.queue ? link("queue", row.target) : code(row.target)) },
    { label: "Group", cell: (row) => row.group },
    { label: "ID", cell: (row) => row.id },
  ];

  // The system account lists the connections of all accounts.
  const linkTo = (page: string, name: string | null) =>
    name && link(page, name, { name, account: resource.data?.account });
  const kafkaColumns: typeof columns = [
    { label: "Topic", cell: (row) => linkTo("topic", row.target) },
    { label: "Partitions", cell: (row) => ranges(row.partitions) },
    { label: "Group", cell: (row) => linkTo("group", row.group) },
  ];
</script>

<Loaded {resource}>
  {#snippet content(client)}
    {const name = $derived(clientName(client))}
    <Heading
      title={name}
      about={[
        "Connection",
        protocol(client.protocol),
        flags({ TLS: client.tls, WebSocket: client.websocket, Embedded: client.embedded }),
      ]}
    >
      <Disconnect {id} {name} list="connections" />
    </Heading>
    <Figures
      figures={{
        In: perSecond(resource.rate((data) => data.messages_in)),
        Out: perSecond(resource.rate((data) => data.messages_out)),
        Subscriptions: client.subscriptions,
        Unacknowledged: client.unacknowledged,
        Pending: bytes(client.pending_bytes),
      }}
    />
    <div class="columns">
      <Card title="Details">
        <Facts
          facts={{
            Address: code(client.address),
            Client: client.client,
            User: client.user,
            Account: client.account,
            Node: node(client.node),
            Connected: time(client.since),
            "From the client": `${plural(client.messages_in, "message")}, ${bytes(client.bytes_in)}`,
            "To the client": `${plural(client.messages_out, "message")}, ${bytes(client.bytes_out)}`,
          }}
        />
      </Card>
      <Card title="Subscriptions">
        <Table rows={client.subscription_list} columns={client.protocol === "kafka" ? kafkaColumns : columns} />
      </Card>
    </div>
  {/snippet}
</Loaded>
