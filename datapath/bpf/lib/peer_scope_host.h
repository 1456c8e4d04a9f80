/* Export scopes at the node's own addresses.
 *
 * Node ports, Gateways and host-network pods share those addresses, so a peer with a
 * scope reaches only the exported ports. It may also reply to the host's connections,
 * which are tracked for that purpose. A closed host treats every peer like that. */
#pragma once

#include "drops.h"
#include "identity.h"
#include "nat.h"
#include "nat_entries.h"
#include "nat_packet.h"
#include "net.h"
#include "peer_scope.h"
#include "protocols.h"

/* If set, all peers reach only the agent's ports, which are in host byte order. */
volatile const __u8 closed_host = 0;
volatile const __u16 agent_ports[2] = {};

static __always_inline bool host_is_limited(__u32 cluster)
{
	return cluster != own_cluster && (closed_host || peer_is_scoped(cluster));
}

static __always_inline bool host_port_is_open(__u32 cluster, __u8 protocol, __u16 port)
{
	return closed_host ? port == agent_ports[0] || port == agent_ports[1] : is_exported(cluster, protocol, port);
}

/* Returns the reason for a packet that scope_admits_to_host rejects. */
static __always_inline enum drop_reason scope_host_reason(void)
{
	return closed_host ? DROP_HOST_CLOSED : DROP_SCOPE_DESTINATION;
}

/* Reports whether a packet is an ICMP echo request or reply, which no socket can serve. */
static __always_inline bool is_ping(struct __sk_buff *skb, const struct packet *p)
{
	const bool v4 = p->version == 4;
	__u8 type;

	if (p->fragment || p->protocol != (v4 ? IPPROTO_ICMP : IPPROTO_ICMPV6) ||
	    bpf_skb_load_bytes(skb, ETH_HLEN + p->header_len, &type, sizeof(type)))
		return false;
	return v4 ? type == ECHO_REQUEST_V4 || type == ECHO_REPLY_V4 : type == ECHO_REQUEST_V6 || type == ECHO_REPLY_V6;
}

/* Reports whether a cluster may send a packet to an address of this node. */
__noinline int scope_admits_to_host(struct __sk_buff *skb, __u32 cluster)
{
	struct nat_tuple *tuple;
	struct nat_work *work;

	if (!host_is_limited(cluster))
		return true;
	work = nat_scratch();
	if (!work)
		return false;
	if (!nat_read(skb))
		return packet_parse(skb, &work->headers) && is_ping(skb, &work->headers);
	tuple = &work->packet.tuple;
	work->key = *tuple;
	work->key.cluster = NAT_SCOPED_REPLIES;
	return nat_track_single(false) || host_port_is_open(cluster, tuple->protocol, bpf_ntohs(tuple->dport));
}

/* Admits the replies to a packet that the host sends to a cluster, if it opens a
 * connection. A datagram from an exported port is a server's: its client must lose access
 * with the port. Returns false if there is no room. */
__noinline int scope_track_host(struct __sk_buff *skb, __u32 cluster)
{
	const struct nat_tuple *sent;
	struct nat_work *work;

	if (!host_is_limited(cluster))
		return true;
	work = nat_scratch();
	if (!work || !nat_read(skb) || work->packet.quoted)
		return true;
	sent = &work->packet.tuple;
	nat_tuple_reverse(&work->key, sent);
	work->key.cluster = NAT_SCOPED_REPLIES;
	if (nat_track_single(true))
		return true;
	if (sent->protocol == IPPROTO_TCP ? !is_syn(&work->packet)
					  : host_port_is_open(cluster, sent->protocol, bpf_ntohs(sent->sport)))
		return true;
	return nat_open_single(work, 0, 0);
}
