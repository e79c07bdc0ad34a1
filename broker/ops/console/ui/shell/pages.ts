import type { Component } from "svelte";
import type { IconName } from "../components/icons";
import AccessCheck from "../pages/AccessCheck.svelte";
import Accounts from "../pages/Accounts.svelte";
import Audit from "../pages/Audit.svelte";
import Bridges from "../pages/Bridges.svelte";
import Bucket from "../pages/Bucket.svelte";
import Buckets from "../pages/Buckets.svelte";
import Connection from "../pages/Connection.svelte";
import Connections from "../pages/Connections.svelte";
import Consumer from "../pages/Consumer.svelte";
import Exchange from "../pages/Exchange.svelte";
import Exchanges from "../pages/Exchanges.svelte";
import Flow from "../pages/Flow.svelte";
import Group from "../pages/Group.svelte";
import Lag from "../pages/Lag.svelte";
import LeafNodes from "../pages/LeafNodes.svelte";
import Live from "../pages/Live.svelte";
import Messages from "../pages/Messages.svelte";
import Overview from "../pages/Overview.svelte";
import Policies from "../pages/Policies.svelte";
import Policy from "../pages/Policy.svelte";
import Queue from "../pages/Queue.svelte";
import Queues from "../pages/Queues.svelte";
import Quotas from "../pages/Quotas.svelte";
import Retained from "../pages/Retained.svelte";
import Role from "../pages/Role.svelte";
import Roles from "../pages/Roles.svelte";
import Schema from "../pages/Schema.svelte";
import Schemas from "../pages/Schemas.svelte";
import Session from "../pages/Session.svelte";
import Sessions from "../pages/Sessions.svelte";
import Stream from "../pages/Stream.svelte";
import Streams from "../pages/Streams.svelte";
import Topic from "../pages/Topic.svelte";
import Topics from "../pages/Topics.svelte";
import User from "../pages/User.svelte";
import Users from "../pages/Users.svelte";

interface Section {
  id: string;
  label: string;
  icon: IconName;
  page: Component;
  /** Only administrators see it in the navigation. */
  admin?: boolean;
  /** Only users who see the clients of other users see it in the navigation. */
  viewer?: boolean;
  /** Only users who see all accounts see it in the navigation. */
  system?: boolean;
  /** The pages of single items. */
  details?: Record<string, Component>;
}

export const NAVIGATION: Record<string, Section[]> = {
  Observe: [
    { id: "overview", label: "Overview", icon: "overview", page: Overview },
    { id: "flow", label: "Flow", icon: "flow", page: Flow },
    { id: "messages", label: "Messages", icon: "message", page: Messages },
    { id: "live", label: "Live view", icon: "live", page: Live },
    { id: "audit", label: "Audit log", icon: "audit", page: Audit, admin: true },
  ],
  Data: [
    { id: "streams", label: "Streams", icon: "stream", page: Streams, details: { stream: Stream } },
    { id: "topics", label: "Topics", icon: "topic", page: Topics, details: { topic: Topic } },
    { id: "queues", label: "Queues", icon: "queue", page: Queues, details: { queue: Queue } },
    { id: "exchanges", label: "Exchanges", icon: "exchange", page: Exchanges, details: { exchange: Exchange } },
    { id: "policies", label: "Policies", icon: "policy", page: Policies, details: { policy: Policy } },
    { id: "buckets", label: "Buckets", icon: "bucket", page: Buckets, details: { bucket: Bucket } },
    { id: "retained", label: "Retained", icon: "tree", page: Retained },
    { id: "schemas", label: "Schemas", icon: "schema", page: Schemas, details: { schema: Schema } },
  ],
  Clients: [
    {
      id: "connections",
      label: "Connections",
      icon: "connection",
      page: Connections,
      details: { connection: Connection },
    },
    {
      id: "sessions",
      label: "MQTT sessions",
      icon: "session",
      page: Sessions,
      details: { session: Session },
      viewer: true,
    },
    { id: "bridges", label: "MQTT bridges", icon: "bridge", page: Bridges, system: true, viewer: true },
    { id: "leafnodes", label: "Leaf nodes", icon: "leaf", page: LeafNodes, system: true, viewer: true },
    { id: "lag", label: "Consumer lag", icon: "consumer", page: Lag, details: { consumer: Consumer, group: Group } },
  ],
  Access: [
    { id: "users", label: "Users", icon: "user", page: Users, details: { user: User }, admin: true },
    { id: "roles", label: "Roles", icon: "key", page: Roles, details: { role: Role }, admin: true },
    { id: "accounts", label: "Accounts", icon: "account", page: Accounts, admin: true },
    { id: "quotas", label: "Quotas", icon: "gauge", page: Quotas, admin: true },
    { id: "check", label: "Access check", icon: "check", page: AccessCheck, admin: true },
  ],
};

export const SECTIONS = Object.values(NAVIGATION).flat();

export const sectionOf = (page: string) =>
  SECTIONS.find(({ id, details = {} }) => id === page || Object.hasOwn(details, page));
