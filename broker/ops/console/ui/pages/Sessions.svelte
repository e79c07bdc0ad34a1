<script lang="ts">
  import Heading from "../components/Heading.svelte";
  import SessionList from "../lists/SessionList.svelte";
</script>

<Heading title="MQTT sessions" about="Connected clients, and the sessions that wait for offline ones." />
<SessionList />
