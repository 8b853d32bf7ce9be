title: Ring
description: The members of a cluster and the connections between them. A single node has no ring.
rows:
  - stats: true
    panels:
      - title: Active ingesters
        description: Ingesters that accept writes, according to the instance that sees the fewest.
        unit: none
        empty: Clusters only
        queries:
          - expr: min(duramen_ring_members{role="ingester", state="ACTIVE"})
      - title: Dead ingesters
        description: Ingesters without a recent heartbeat, according to the instance that sees the most.
        unit: none
        red: 1
        empty: Clusters only
        queries:
          - expr: max(duramen_ring_members{role="ingester", state="DEAD"})
      - title: Reports of a zone outage
        description: >-
          Instances that report an unavailable zone. Check the Cluster page of the web UI before you restart a zone.
        unit: none
        red: 1
        empty: Clusters only
        queries:
          - expr: sum(duramen_health_check_status{check="zones"} > bool 0)
      - title: Skewed clocks
        description: Members whose clock is off by more than 1 minute, according to the median instance.
        unit: none
        red: 1
        empty: Clusters only
        queries:
          - expr: quantile(0.5, duramen_ring_skewed_members)

  - title: Members
    panels:
      - title: Members
        description: >-
          Members by role and state. Every instance reports the whole ring, so this is the maximum of all reports.
        unit: none
        empty: Clusters only
        queries:
          - legend: "{{role}} {{state}}"
            expr: max by (role, state) (duramen_ring_members) > 0
      - title: Ownership
        description: >-
          Fraction of all series for which each ingester receives a replica. The sum is the replication factor.
        unit: percentunit
        empty: Clusters only
        queries:
          - legend: "{{instance}}"
            expr: duramen_ring_ownership_ratio > 0
      - title: Ring problems
        description: Problems that need operator action. The /ring page of the instance describes them.
        unit: none
        none: {legend: No problems, if: duramen_ring_members}
        empty: Clusters only
        queries:
          - legend: "{{instance}} {{kind}}"
            expr: duramen_ring_problem > 0

  - title: Gossip
    panels:
      - title: Reachable members
        description: Members that each instance reaches by gossip. Different values indicate a network partition.
        unit: none
        empty: Clusters only
        queries:
          - legend: "{{instance}}"
            expr: duramen_ring_gossip_members
      - title: Oldest heartbeat
        description: Age of the oldest heartbeat that each instance sees. A growing value means that a member is down.
        unit: s
        empty: Clusters only
        queries:
          - legend: "{{instance}}"
            expr: duramen_ring_oldest_heartbeat_seconds
      - title: Dropped messages
        description: >-
          Dropped gossip messages. The reasons cluster, cluster_label and encryption_key indicate a foreign or
          misconfigured member.
        unit: ops
        empty: Clusters only
        queries:
          - legend: "{{reason}}"
            expr: sum by (reason) (rate(duramen_ring_dropped_messages_total[]))

  - title: gRPC
    panels:
      - title: Unreachable peers
        description: Peers that each instance cannot reach by gRPC.
        unit: none
        empty: Clusters only
        queries:
          - legend: "{{instance}}"
            expr: duramen_grpcpool_failing_peers
      - title: Connections
        description: New connections and connection faults per minute. New connections are normal after a restart.
        unit: opm
        empty: Clusters only
        queries:
          - legend: opened
            expr: 60 * sum(rate(duramen_grpcpool_connects_total[]))
          - legend: timed out
            expr: 60 * sum(rate(duramen_grpcpool_silence_timeouts_total[]))
          - legend: handshake failed
            expr: 60 * sum(rate(duramen_grpc_handshake_failures_total[]))
      - title: Traffic between members
        description: gRPC traffic, counted once at the instance that opened the connection.
        unit: Bps
        empty: Clusters only
        queries:
          - legend: requests
            expr: sum(rate(duramen_grpcpool_sent_bytes_total[]))
          - legend: responses
            expr: sum(rate(duramen_grpcpool_received_bytes_total[]))
