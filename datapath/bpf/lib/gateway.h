/* Gateways: the addresses and ports that lead to the gateway proxy, and the identity of
 * its packets.
 *
 * A virtual IP is local on every node, by a route that package tunnel adds. proxy.c
 * assigns its connections to the listener, so no packet is modified. */
#pragma once

#include "l7.h"
#include "lazy_map.h"
#include "net.h"
#include "settings.h"

#define GATEWAY_ADDRESSES_MAX (64 * 1024)
#define GATEWAY_PORTS_MAX (256 * 1024)

/* The gateway proxy's user: routing.ProxyUID. */
volatile const __u32 gateway_uid = 0;

/* Its sockets' priority for checked.h, since it may not set a tag: identity.CheckedPriority. */
#define GATEWAY_CHECKED 5

/* Like l7_listeners, for the gateway proxy. */
struct {
	__uint(type, BPF_MAP_TYPE_SOCKMAP);
	__uint(max_entries, L7_FAMILIES);
	__uint(key_size, sizeof(__u32));
	__uint(value_size, sizeof(__u64));
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} gateway_listeners SEC(".maps");

enum gateway_kind {
	GATEWAY_VIRTUAL = 1, /* belongs to Gateways, and to no node */
	GATEWAY_NODE, /* belongs to this node */
	GATEWAY_SOURCE, /* chained mode: another node's gateway proxy connects from it */
};

/* Address to GATEWAY_VIRTUAL or GATEWAY_SOURCE. */
LAZY_MAP(gateway_ips, BPF_MAP_TYPE_HASH, BPF_F_NO_PREALLOC, GATEWAY_ADDRESSES_MAX, struct ip_addr, __u8);

struct gateway_port {
	struct ip_addr address; /* all zeros for every address of this node */
	__u32 port; /* TCP, in host byte order */
};

/* Port to GATEWAY_VIRTUAL or GATEWAY_NODE. */
LAZY_MAP(gateway_ports, BPF_MAP_TYPE_HASH, BPF_F_NO_PREALLOC, GATEWAY_PORTS_MAX, struct gateway_port, __u8);

static __always_inline bool gateway_is_used(void)
{
	return setting(SETTING_GATEWAY_USED);
}

/* Returns an address's enum gateway_kind, or 0. */
static __always_inline __u8 gateway_kind_of(const struct ip_addr *a)
{
	const __u8 *kind = gateway_is_used() ? lazy_lookup(&gateway_ips_slot, a) : NULL;

	return kind ? *kind : 0;
}

static __always_inline bool gateway_is_virtual(const struct ip_addr *a)
{
	return gateway_kind_of(a) == GATEWAY_VIRTUAL;
}

/* Returns a TCP port's enum gateway_kind, or 0. */
static __always_inline __u8 gateway_port_kind(const struct ip_addr *a, __u32 port)
{
	const struct gateway_port key = { .address = *a, .port = port };
	const __u8 *kind = lazy_lookup(&gateway_ports_slot, &key);

	return kind ? *kind : 0;
}

/* Like l7_listener. */
static __always_inline void *gateway_listener(const struct ip_addr *a)
{
	const __u32 family = ip_addr_is_v4(a) ? L7_IPV4 : L7_IPV6;

	return bpf_map_lookup_elem(&gateway_listeners, &family);
}

/* Reports whether the gateway proxy sent a packet. The proxy can change a socket's
 * priority or source address, but not its owner. A bridged packet still refers to its
 * pod's socket, which may have any owner. */
static __always_inline bool is_from_gateway(struct __sk_buff *skb)
{
	return gateway_uid && !skb->ingress_ifindex && bpf_get_socket_uid(skb) == gateway_uid;
}
