export const POLICY_TARGETS: Record<string, string> = {
  queues: "All queues",
  classic_queues: "Classic queues",
  quorum_queues: "Quorum queues",
  streams: "Stream queues",
  exchanges: "Exchanges",
  all: "Queues and exchanges",
};
