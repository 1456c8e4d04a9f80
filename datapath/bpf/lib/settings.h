/* The numbers that the agent changes while the programs run. They share a map, because a
 * program can use only 64. The map is pinned, so they outlive the agent; see ../../settings.go. */
#pragma once

#include "net.h"

#define NAT_SEQUENCE_BITS 12
#define NATIVE_SAMPLE_BITS 10

enum setting {
	/* The first 16 are by ledger: how many of its slots new connections may use. */
	SETTING_LEDGER_LIMITS = 0,
	/* By enum nat_port_use: a struct nat_port_range. */
	SETTING_NAT_PORTS = 16,
	/* Nonzero once the node has had an external frontend. Until then, packets skip the NAT
	 * lookups. It is never cleared, because connections may outlive their frontend. */
	SETTING_OUTSIDE_USED = 24,
	/* Nonzero while gateway_ips, gateway_ports or gateway_announced has entries. */
	SETTING_GATEWAY_USED,
	/* Nonzero once the node has had a local redirect. */
	SETTING_REDIRECTS_USED,
	/* Nonzero while this node accepts compact TCP; see compact.h. */
	SETTING_COMPACT,
	/* Nonzero while the VXLAN device has a filter for a pod's bandwidth limit. */
	SETTING_TUNNEL_SHAPED,
	/* The bits of enum origin_need. */
	SETTING_ORIGINS = 29,
	/* Chained mode: nonzero if the primary plugin has an overlay; see real_addresses.h. */
	SETTING_POD_OVERLAY,
	/* Chained mode: a program sets it once a peer's pod has used this node's IP; see origins.h. */
	SETTING_PEER_CLIENTS,
	/* By slot: the index of the WireGuard device. */
	SETTING_WIREGUARD_LINKS = 32,
	/* Nonzero while the host has a policy. */
	SETTING_HOST_POLICY = 34,
	/* Chained mode: until when the entries of this cluster's pods are known to be current, or 0
	 * if its nodes cannot confirm them; see backend_confirmation.h. */
	SETTING_CURRENT_UNTIL,
	/* Nonzero while the host's packets can leave unseen: by an IPsec policy, or on a link without programs. */
	SETTING_HIDDEN_PATHS,
	/* A program sets these two once a host's socket, or a pod's, has used one of udp_stand_ins.h. */
	SETTING_HOST_STAND_INS = 37,
	SETTING_POD_STAND_INS,
	/* Beside Cilium: nonzero if the pods in pod_links have the program inside_pod. */
	SETTING_INSIDE_PODS,
	/* The next 8 have a bit for each cluster; see real_addresses.h. */
	SETTING_SHARED_NETWORK = 40,
	/* The next 16 have two bits for each cluster; see syn_timeouts.h. */
	SETTING_SYN_TIMEOUTS = 48,
	/* The programs write the rest. They leave room for more settings, because a pinned
	 * map's size cannot change. By a hash of the backend: see nat_next_choice. */
	SETTING_NAT_SEQUENCES = 64,
	/* The period in which each slot was last used; see native_samples.h. */
	SETTING_NATIVE_SAMPLES = SETTING_NAT_SEQUENCES + (1 << NAT_SEQUENCE_BITS),
	SETTINGS = SETTING_NATIVE_SAMPLES + (1 << NATIVE_SAMPLE_BITS),
};

/* The name's prefix makes ../../conntables.go pin it. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, SETTINGS);
	__type(key, __u32);
	__type(value, __u32);
} conn_settings SEC(".maps");

static __always_inline __u32 setting(__u32 index)
{
	const __u32 *value = bpf_map_lookup_elem(&conn_settings, &index);

	return value ? *value : 0;
}
