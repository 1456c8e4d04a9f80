/* The endpoint map: this node's pods. */
#pragma once

#include "net.h"

#define ENDPOINTS_MAX 4096

struct endpoint_key {
	struct ip_addr address;
	__u8 cluster;
	__u8 pad[3];
};

enum endpoint_flag {
	ENDPOINT_POLICY = 1, /* its packets are subject to policy; see policy_call.h */
	/* Programs set the next two, on first use: */
	ENDPOINT_NAT = 2, /* it sends packets to Services; see nat_pods.h */
	ENDPOINT_SERVES_NAT = 4, /* it has external clients; see nat_forward.h */
	/* ENDPOINT_SERVES_NAT has been kept since the entry was added. A pinned entry without
	 * this flag may have external clients that no program has noted. */
	ENDPOINT_WATCHED = 8,
	ENDPOINT_FOREIGN_NAT = 16, /* set by programs; see foreign_nat.h */
	ENDPOINT_SHAPED = 32, /* a qdisc on its veth limits its ingress; see ../../bandwidth.go */
	ENDPOINT_RETURNED = 128, /* set by programs; see returned_flows.h */
};

struct endpoint {
	__u32 ifindex; /* host side of the veth */
	__u32 identity;
	__u8 mac[ETH_ALEN]; /* pod side */
	__u8 host_mac[ETH_ALEN]; /* host side */
	__u8 owner; /* ID of the cluster that owns the entry */
	__u8 flags; /* enum endpoint_flag */
	__u16 netns; /* the ID of the pod's network namespace plus 1, or 0 */
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, ENDPOINTS_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct endpoint_key);
	__type(value, struct endpoint);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} endpoints SEC(".maps");

static __always_inline const struct endpoint *endpoint_lookup(const struct ip_addr *a)
{
	struct endpoint_key key = {
		.address = *a,
		.cluster = CLUSTER_MESH,
	};

	return bpf_map_lookup_elem(&endpoints, &key);
}

/* Reports whether a pod's packets may be replies to external clients. */
static __always_inline bool endpoint_may_serve_nat(const struct endpoint *ep)
{
	return (ep->flags & (ENDPOINT_WATCHED | ENDPOINT_SERVES_NAT)) != ENDPOINT_WATCHED;
}

static __always_inline void endpoint_set_flag(const struct endpoint *ep, enum endpoint_flag flag)
{
	if (!(ep->flags & flag))
		((struct endpoint *)ep)->flags |= flag;
}
