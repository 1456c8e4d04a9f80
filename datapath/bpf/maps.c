/* All of a node's shared maps, and no programs. The Go types of their keys and values
 * are generated once, from this object. */
#include "lib/address_learning.h"
#include "lib/addresses.h"
#include "lib/affinity.h"
#include "lib/alias_ranges.h"
#include "lib/aliases.h"
#include "lib/announce.h"
#include "lib/attempts.h"
#include "lib/auth_roles.h"
#include "lib/cluster_split.h"
#include "lib/compact.h"
#include "lib/conn_ledger.h"
#include "lib/drops.h"
#include "lib/dual_ranges.h"
#include "lib/echo.h"
#include "lib/endpoints.h"
#include "lib/expected_identity.h"
#include "lib/external_frontends.h"
#include "lib/flow_stats.h"
#include "lib/flow_table.h"
#include "lib/gateway.h"
#include "lib/handover_stage.h"
#include "lib/host_addresses.h"
#include "lib/host_guard.h"
#include "lib/intercept.h"
#include "lib/l7.h"
#include "lib/l7_targets.h"
#include "lib/learned_addresses.h"
#include "lib/left_neighbors.h"
#include "lib/local_redirects.h"
#include "lib/maglev.h"
#include "lib/map_losses.h"
#include "lib/masquerade_table.h"
#include "lib/move_counts.h"
#include "lib/nat.h"
#include "lib/nat_ports.h"
#include "lib/native.h"
#include "lib/native_messages.h"
#include "lib/net.h"
#include "lib/node_activity.h"
#include "lib/nodes.h"
#include "lib/open_ports.h"
#include "lib/origins.h"
#include "lib/parked_packets.h"
#include "lib/peer_scope.h"
#include "lib/peer_scope_backends.h"
#include "lib/policy_cache.h"
#include "lib/policy_programs.h"
#include "lib/policy_sockets.h"
#include "lib/sent_packets.h"
#include "lib/services.h"
#include "lib/settings.h"
#include "lib/sidecars.h"
#include "lib/socket_backends.h"
#include "lib/socket_translations.h"
#include "lib/source_ranges.h"
#include "lib/tcp_peers.h"
#include "lib/udp_direct.h"
#include "lib/udp_peers.h"
#include "lib/udp_sockets.h"
#include "lib/udp_stand_ins.h"
#include "lib/underlay_fragments.h"

/* The layout version. It is incremented when a map changes in a way that its key and
 * value sizes do not reveal. The loader rejects maps of another version. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} layout SEC(".maps");

/* No program uses the next four maps. They are pinned for the sake of ../skew06.go. */
#define FLAG_MAP(name)                               \
	struct {                                     \
		__uint(type, BPF_MAP_TYPE_ARRAY);    \
		__uint(max_entries, 1);              \
		__type(key, __u32);                  \
		__type(value, __u32);                \
		__uint(pinning, LIBBPF_PIN_BY_NAME); \
	} name SEC(".maps")

FLAG_MAP(outside_used);
FLAG_MAP(gateway_used);
FLAG_MAP(redirects_used);

struct {
	__uint(type, BPF_MAP_TYPE_QUEUE);
	__uint(max_entries, 16 * 1024);
	__type(value, struct nat_tuple);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} masquerade_queue SEC(".maps");

/* Referenced so that bpf2go generates these types too. */
const enum drop_reason unused_drop_reason __attribute__((unused));
const enum direction unused_direction __attribute__((unused));
const enum address_kind unused_address_kind __attribute__((unused));
const enum endpoint_flag unused_endpoint_flag __attribute__((unused));
const enum policy_program unused_policy_program __attribute__((unused));
const enum frontend_flag unused_frontend_flag __attribute__((unused));
const enum l7_family unused_l7_family __attribute__((unused));
const enum gateway_kind unused_gateway_kind __attribute__((unused));
const enum affinity unused_affinity __attribute__((unused));
const enum split_kind unused_split_kind __attribute__((unused));
const enum failure_cause unused_failure_cause __attribute__((unused));
const enum algorithm unused_algorithm __attribute__((unused));
const enum maglev_size unused_maglev_size __attribute__((unused));
const enum backend_group unused_backend_group __attribute__((unused));
const enum backend_state unused_backend_state __attribute__((unused));
const enum nat_state unused_nat_state __attribute__((unused));
const enum nat_space unused_nat_space __attribute__((unused));
const enum nat_port_use unused_nat_port_use __attribute__((unused));
const struct nat_port_range unused_nat_port_range __attribute__((unused));
const enum setting unused_setting __attribute__((unused));
const enum guard_kind unused_guard_kind __attribute__((unused));
const enum guard_flag unused_guard_flag __attribute__((unused));
const enum intercept_kind unused_intercept_kind __attribute__((unused));
const enum origin_need unused_origin_need __attribute__((unused));
const enum note_space unused_note_space __attribute__((unused));
const enum node_mode unused_node_mode __attribute__((unused));
const enum node_flag unused_node_flag __attribute__((unused));
const enum range_view unused_range_view __attribute__((unused));
const enum echo_port unused_echo_port __attribute__((unused));
const enum echo_type unused_echo_type __attribute__((unused));
const enum map_loss unused_map_loss __attribute__((unused));
const enum flow_state unused_flow_state __attribute__((unused));
const enum flow_counter unused_flow_counter __attribute__((unused));
const enum native_limit unused_native_limit __attribute__((unused));
const enum native_origin unused_native_origin __attribute__((unused));
const enum native_size unused_native_size __attribute__((unused));
const struct native_record unused_native_record __attribute__((unused));
const struct flow_event unused_flow_event __attribute__((unused));
const struct echo_message unused_echo_message __attribute__((unused));
const struct echo_ends unused_echo_ends __attribute__((unused));
const struct move_message unused_move_message __attribute__((unused));
const struct echo_answer unused_echo_answer __attribute__((unused));

char _license[] SEC("license") = "Dual MIT/GPL";
