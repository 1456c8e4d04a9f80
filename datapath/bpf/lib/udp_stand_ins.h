/* Keeps the replies apart when one UDP socket reaches a backend under several addresses.
 *
 * A reply shows only the backend's address and port, so those can belong to only one of the
 * addresses. For each further one, the socket hook writes a stand-in for the backend's port. The
 * pod's program turns that into the real port and another source port, as conntrack would.
 * The replies then come from the stand-in, which the socket hook maps back as usual.
 * udp_host_stand_ins.h does the same for the host's sockets. */
#pragma once

#include "addresses.h"
#include "cilium.h"
#include "endpoints.h"
#include "handover_stage.h"
#include "host_addresses.h"
#include "identity.h"
#include "nat.h"
#include "nat_conntrack.h"
#include "nat_entries.h"
#include "nat_packet.h"
#include "net.h"
#include "settings.h"
#include "socket_translations.h"

/* Stand-ins are the highest ports. Those stay usable: only a socket's translation makes one a stand-in. */
#define STAND_IN_BITS 10
#define STAND_IN_FIRST (65536 - (1 << STAND_IN_BITS))

/* Network namespace cookie to the pod's interface index. Other namespaces' packets pass no pod program. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, ENDPOINTS_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u64);
	__type(value, __u32);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} pod_links SEC(".maps");

static __always_inline bool may_be_stand_in(__be16 port)
{
	return bpf_ntohs(port) >= STAND_IN_FIRST;
}

/* Returns the address that stands in for a pod's own, in the family of another. The pod would reach
 * itself through its loopback, which has no program. No host has these: they are the dummy address
 * of RFC 7600, and one from the discard prefix of RFC 6666. */
static __always_inline struct ip_addr self_stand_in(const struct ip_addr *like)
{
	const struct ip_addr v6 = { .bytes = { 0x01, [15] = 8 } };

	return ip_addr_is_v4(like) ? ip_addr_v4(bpf_htonl(0xc0000008)) : v6;
}

/* Not inlined, to keep the address off its callers' stacks. */
static __noinline bool is_self_stand_in(const struct ip_addr *a)
{
	const struct ip_addr self = self_stand_in(a);

	return ip_addr_equal(a, &self);
}

/* Reports whether the host's datagrams to a backend pass a program, in plaintext. */
static __always_inline bool host_path_is_seen(const struct ip_addr *backend)
{
	const struct address *address;

	if (!setting(SETTING_HIDDEN_PATHS) || endpoint_lookup(backend))
		return true;
	address = address_lookup(backend);
	return address && address->kind == ADDRESS_REMOTE && address->owner != chained_cluster;
}

/* Reports whether programs would translate a socket's datagrams to a backend, and their replies. */
__noinline int stand_in_works(struct bpf_sock_addr *ctx, const struct ip_addr *backend)
{
	const __u64 namespace = bpf_get_netns_cookie(ctx);
	const __u32 *link = bpf_map_lookup_elem(&pod_links, &namespace);
	const struct address *address;
	const struct endpoint *ep;
	struct ip_addr to;

	if (!backend)
		return false;
	to = *backend;
	if (!link)
		return namespace == node_namespace && host_path_is_seen(&to);
	if (!beside_cilium || setting(SETTING_INSIDE_PODS))
		return true;

	ep = endpoint_lookup(&to);
	if (ep)
		return ep->ifindex == *link;
	address = address_lookup(&to);
	return address && replies_are_seen(address->owner);
}

/* Reports whether a socket needs a stand-in even for its first address of a backend. Cilium translates
 * its own Services after our hook, so nothing here shows whether one of them leads there too. */
__noinline int stand_in_comes_first(struct bpf_sock_addr *ctx, const struct ip_addr *backend)
{
	const struct address *address;
	struct ip_addr to;

	if (!beside_cilium || !backend)
		return false;

	to = *backend;
	address = address_lookup(&to);
	if (address && address->owner != own_cluster && !handover)
		return false;
	return stand_in_works(ctx, backend);
}

/* Readies the programs for a socket's datagram with a stand-in, and replaces the backend's address
 * if it is the pod's own. Returns 0. */
__noinline int stand_in_prepare(struct bpf_sock_addr *ctx, struct ip_addr *backend)
{
	const __u64 namespace = bpf_get_netns_cookie(ctx);
	const __u32 *link = bpf_map_lookup_elem(&pod_links, &namespace);
	const __u32 index = link ? SETTING_POD_STAND_INS : SETTING_HOST_STAND_INS;
	__u32 *used = bpf_map_lookup_elem(&conn_settings, &index);
	const struct endpoint *ep;
	struct ip_addr to;

	if (used && !*used)
		*used = true;
	if (!link || !backend)
		return 0;

	to = *backend;
	ep = endpoint_lookup(&to);
	if (ep && ep->ifindex == *link)
		*backend = self_stand_in(&to);
	return 0;
}

/* Returns the port that the parsed packet's destination port stands in for, or 0. It deletes a
 * connection that an earlier socket with the same port has left, and that leads elsewhere. */
__noinline int stand_in_resolve(struct __sk_buff *skb)
{
	struct translation_key key = { .protocol = IPPROTO_UDP, .cluster = CLUSTER_MESH };
	const struct nat_work *work = nat_scratch();
	const struct translation *dialed;
	const struct nat *client;
	__be16 port;

	if (!work || !work->packet.ports || work->packet.quoted)
		return 0;

	key.cookie = bpf_get_socket_cookie(skb);
	key.address = work->packet.tuple.dst;
	key.port = work->packet.tuple.dport;
	dialed = bpf_map_lookup_elem(&translations, &key);
	port = dialed ? dialed->real_port : 0;

	client = nat_lookup(&work->packet.tuple);
	if (client && !client->backend && client->to.dport != (port ?: key.port))
		nat_forget(&work->packet.tuple);
	return port;
}

/* Like stand_in_resolve. Other packets pay one test. */
static __always_inline __be16 stand_in_port(struct __sk_buff *skb, const struct nat_tuple *t)
{
	return t->protocol == IPPROTO_UDP && may_be_stand_in(t->dport) ? stand_in_resolve(skb) : 0;
}

/* Adds the entries for POD_NAT_MOVE. real_port is from stand_in_port. Returns 0 or an enum drop_reason. */
static __always_inline int pod_nat_move(struct nat_work *work, __be16 real_port)
{
	nat_begin(work, 0);
	work->to = work->packet.tuple;
	if (real_port) {
		work->to.dport = real_port;
		work->contested = true;
		if (is_self_stand_in(&work->to.dst))
			work->to.dst = work->to.src;
	}
	return nat_commit();
}

/* Gives a reply, or an ICMP error, the ports that the socket knows. link is NAT_LINK_HOST for the
 * host's sockets, and 0 for a pod's. Reports whether it has. */
__noinline int stand_in_restore(struct __sk_buff *skb, __u32 link)
{
	struct nat_work *work = nat_scratch();
	struct nat *reverse;

	if (!work || !packet_is_ip(skb) || packet_has_vlan(skb) || !nat_read(skb))
		return false;
	if (work->packet.tuple.protocol != IPPROTO_UDP || !work->packet.ports)
		return false;

	work->packet.tuple.cluster = NAT_POD_REPLIES;
	reverse = nat_lookup(&work->packet.tuple);
	if (!reverse || reverse->backend != link || nat_is_expired(reverse))
		return false;
	OPAQUE(work); /* Otherwise the compiler keeps pointers to its fields on the stack. */
	/* A Service that nat_pods.h balances has another address, which later fragments would lack. */
	if (!ip_addr_equal(&reverse->to.src, &work->packet.tuple.src))
		return false;

	nat_touch(reverse, &work->packet, false);
	work->to = reverse->to;
	return !nat_translate(skb, &work->packet, &work->to);
}
