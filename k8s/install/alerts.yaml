# No metric has the label cluster. Aggregations keep it for a ruler that sees several
# clusters and tells them apart by it, as those of Thanos and Mimir do.
groups:
- name: causeway
  rules:
  - alert: CausewayProblems
    expr: causeway_problems > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} has {{ $value }} problems"
      action: "Run clustermesh status on that node"
  - alert: CausewayPeerNotConnected
    expr: causeway_peer_connected == 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: "No connectivity between {{ $labels.instance }} and cluster {{ $labels.peer_cluster }}"
      action: "Run clustermesh troubleshoot {{ $labels.peer_cluster }}"
  - alert: CausewayNodesUnreachable
    expr: causeway_unreachable_nodes > 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} cannot reach {{ $value }} live nodes of cluster {{ $labels.node_cluster }}"
      action: "Run clustermesh status on that node, which names them and the cause"
  - alert: CausewayPacketsLost
    expr: causeway_peer_lost_ratio > 0.02
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value | humanizePercentage }} packet loss between {{ $labels.instance }} and cluster {{ $labels.peer_cluster }} ({{ $labels.direction }})"
      action: "Check the network between the two clusters"
  - alert: CausewayServiceWithoutBackends
    expr: sum by (cluster, service) (causeway_service_backends) == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "Global Service {{ $labels.service }} has no backends in any cluster"
      action: "Run kubectl describe service and kubectl get pods in each cluster"
  - alert: CausewayServiceFailedOver
    expr: max by (cluster, service, client_cluster, lost_cluster) (causeway_service_failed_over) == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "Service {{ $labels.service }} has failed over from {{ $labels.lost_cluster }} for its clients in {{ $labels.client_cluster }}"
      action: "Run clustermesh events {{ $labels.service }} for the cause"
  - alert: CausewayServiceFailing
    # The thresholds are flow.FailingRatio and flow.MinFailures.
    expr: >-
      sum by (cluster, service) (increase(causeway_service_results_total{result!="ok"}[5m]))
      / sum by (cluster, service) (increase(causeway_service_results_total[5m])) >= 0.05
      and sum by (cluster, service) (increase(causeway_service_results_total{result!="ok"}[5m])) >= 3
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value | humanizePercentage }} of the connections and requests to Service {{ $labels.service }} fail"
      action: "Run clustermesh troubleshoot service/{{ $labels.service }}"
  - alert: CausewayRouteFailing
    expr: >-
      sum by (cluster, gateway, route) (increase(causeway_gateway_failures_total{route!=""}[5m]))
      / sum by (cluster, gateway, route) (increase(causeway_gateway_requests_total[5m])) >= 0.05
      and sum by (cluster, gateway, route) (increase(causeway_gateway_failures_total[5m])) >= 3
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value | humanizePercentage }} of the requests of {{ $labels.route }} at {{ $labels.gateway }} fail"
      action: "Run clustermesh observe --route {{ $labels.route }} --failure any"
  - alert: CausewayStoreMemberAway
    expr: causeway_store_members{state="silent"} > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} etcd members are unreachable from {{ $labels.instance }}"
      action: "Restart them before etcd loses quorum"
  - alert: CausewayStoreFull
    expr: causeway_store_quota_used_ratio > 0.8
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: "etcd of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota, and rejects writes when it is full"
      action: "Delete unused Services and policies, or give etcd a larger volume. Existing entries keep working"
  - alert: CausewayStoreAway
    expr: causeway_store_connected == 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: "etcd of cluster {{ $labels.store_cluster }} is unreachable from {{ $labels.instance }}"
      action: "Restart etcd or check the network path. Until then, agents use its last known state"
  - alert: CausewayCertificateEnds
    # The peering API certificate is valid for a day and renewed 8 hours before expiry. The agent
    # judges those of gateways, whose lifetimes differ.
    expr: >-
      (causeway_certificate_expiry_timestamp_seconds{certificate!="peering"} - time() < 7 * 24 * 3600
      unless causeway_certificate_expiring)
      or (causeway_certificate_expiry_timestamp_seconds - time() and causeway_certificate_expiring == 1)
      or causeway_certificate_expiry_timestamp_seconds{certificate="peering"} - time() < 4 * 3600
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: "Certificate {{ $labels.certificate }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
      action: "Run clustermesh certs to see why renewal failed or, for a gateway's certificate, clustermesh gateway list"
  - alert: CausewayWorkloadCANotRenewed
    # An upstream CA is first asked when two thirds of the intermediate's lifetime remain.
    expr: count by (cluster) (causeway_workload_ca_renewal_failing == 1) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "The upstream CA is not renewing the CA that signs SVIDs for {{ $value }} nodes"
      action: "Run clustermesh status for the upstream's error, and the time at which issuance stops"
  - alert: CausewayDNSDelegation
    expr: max by (cluster, delegation) (causeway_global_dns_zones{delegation=~"broken|impaired"}) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "The delegation of {{ $value }} global DNS zones is {{ $labels.delegation }}"
      action: "Run clustermesh global-dns check for the findings"
  - alert: CausewayNodeNotAlive
    expr: max by (cluster, node_cluster) (causeway_nodes{state=~"suspect|dead|agent-down"}) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} nodes or agents in cluster {{ $labels.node_cluster }} are down"
      action: "Run clustermesh members to find them"
  - alert: CausewayMapFull
    expr: causeway_map_waiting_entries > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "BPF map {{ $labels.map }} of {{ $labels.instance }} is full, so {{ $value }} entries are not applied"
      action: "Run clustermesh status on that node, which names the limit to raise"
  - alert: CausewayMapFilling
    expr: causeway_map_entries / causeway_map_capacity > 0.9
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "BPF map {{ $labels.map }} of {{ $labels.instance }} is {{ $value | humanizePercentage }} full"
      action: "Run clustermesh upgrade with a higher --max-{{ $labels.map }}"
  - alert: CausewayResourceExhausted
    expr: increase(causeway_resource_lost_total[5m]) > 0 and causeway_resource_best_effort == 0
    for: 15s
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} ran out of {{ $labels.resource }}, or a client used up its share"
      action: "Run clustermesh status on that node, which names the heaviest pod. Later, see the agent's log"
  - alert: CausewayResourceFilling
    expr: causeway_resource_used / causeway_resource_capacity > 0.9 and causeway_resource_best_effort == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its {{ $labels.resource }}"
      action: "Run clustermesh status on that node, which names the heaviest pod"
  - alert: CausewayCompanionRestarting
    expr: increase(causeway_companion_restarts_total[10m]) > 2.5
    for: 15s
    labels: {severity: warning}
    annotations:
      summary: "The {{ $labels.companion }} process of {{ $labels.instance }} keeps restarting"
      action: "Run clustermesh status on that node, which has the last failure"
