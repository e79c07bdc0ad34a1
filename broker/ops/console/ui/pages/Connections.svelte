<script lang="ts">
  import Heading from "../components/Heading.svelte";
  import ConnectionList from "../lists/ConnectionList.svelte";
</script>

<Heading title="Connections" about="Clients of every protocol, on every node." />
<ConnectionList />
