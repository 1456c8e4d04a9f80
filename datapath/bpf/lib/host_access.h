/* What another cluster reaches at this node's addresses through the tunnel.
 *
 * The tunnel passes the firewalls between the clusters, so it leads only to what the mesh serves
 * there, and carries the replies to the host's own connections. Everything else is for a server of
 * the node; see returned_packets.h.
 *
 * Only a SYN opens a TCP connection, so the host's need no entries, however many there are. */
#pragma once

#include "addresses.h"
#include "cilium.h"
#include "cilium_ports.h"
#include "conn_tuple.h"
#include "external_frontends.h"
#include "fragments.h"
#include "gateway.h"
#include "identity.h"
#include "nat.h"
#include "nat_entries.h"
#include "nat_packet.h"
#include "net.h"
#include "nodes.h"
#include "open_ports.h"
#include "peer_scope.h"
#include "protocols.h"
#include "returned_flows.h"
#include "services.h"
#include "socket_state.h"

/* If set, nodes without NODE_LIMITED are limited too; see ../../skew06.go. */
volatile const __u8 joined_host = 0;

enum host_access {
	HOST_OPEN,
	HOST_HIDDEN, /* by the cluster's export scope */
	HOST_SERVER,
	HOST_UNKNOWN, /* it may be for any port, so it is not returned */
	HOST_REFUSED, /* it has no backend here, but Cilium may know of one, so it is not returned */
};

/* Kubernetes' default range. */
#define FIRST_NODE_PORT 30000
#define LAST_NODE_PORT 32767

/* How a node's pods may reach this one besides the tunnel. */
enum host_path {
	PATH_TUNNEL_ONLY,
	PATH_DIRECT,
	PATH_REAL_IP, /* they may have used this node's alias too; see real_node_ips.h */
};

/* The address map has the stand-in of a node behind NAT, but not the real IP of an aliased one. */
static __noinline enum host_path host_path_of(const struct node *node)
{
	const struct address *address;

	if (!(node->flags & NODE_RANGES))
		return PATH_DIRECT;
	address = address_lookup(&node->address);
	return address && address->identity == IDENTITY_REMOTE_NODE ? PATH_TUNNEL_ONLY : PATH_REAL_IP;
}

static __always_inline bool host_is_limited(const struct node *node)
{
	return node->cluster != own_cluster &&
	       ((node->flags & NODE_LIMITED) || joined_host || peer_is_scoped(node->cluster));
}

static __noinline bool is_gateway_on_node(const struct ip_addr *a, __u32 port)
{
	const struct ip_addr any = {};

	return gateway_port_kind(a, port) || gateway_port_kind(&any, port);
}

/* Returns the enum host_access of the destination port in work->key. */
__noinline int host_port_access(__u32 cluster)
{
	const struct nat_work *work = nat_scratch();
	const struct nat_tuple *t;
	bool scoped;
	__u16 port;

	if (!work || (work->key.protocol != IPPROTO_TCP && work->key.protocol != IPPROTO_UDP))
		return HOST_SERVER;
	t = &work->key;
	port = bpf_ntohs(t->dport);

	scoped = peer_is_scoped(cluster);
	if (scoped && is_exported(cluster, t->protocol, port))
		return HOST_OPEN;
	if (port_is_listed(t->protocol, port) || (outside_is_used() && outside_lookup(&t->dst, t->dport, t->protocol)) ||
	    (t->protocol == IPPROTO_TCP && gateway_is_used() && is_gateway_on_node(&t->dst, port)))
		return scoped ? HOST_HIDDEN : HOST_OPEN;
	return HOST_SERVER;
}

/* Returns the state of the host's socket that would get the packets in work->key, or 0. */
static __always_inline int host_socket_state(struct __sk_buff *skb, struct nat_work *work)
{
	nat_tuple_reverse(&work->to, &work->key);
	return socket_state(skb, &work->to, OWN_NETNS, true);
}

/* Returns the enum host_access of an open port in work->key, beside Cilium. What cilium_ports.h
 * cannot serve must take the network if it can, because Cilium gets it there. */
__noinline int cilium_port_access(struct __sk_buff *skb, __u32 path)
{
	const int left_to_cilium = path == PATH_REAL_IP ? HOST_SERVER : HOST_OPEN;
	struct nat_work *work = nat_scratch();
	const struct frontend *frontend;

	if (!work)
		return HOST_HIDDEN;
	frontend = outside_lookup(&work->key.dst, work->key.dport, work->key.protocol);
	if (!frontend && host_socket_state(skb, work))
		return HOST_OPEN;

	/* The agent may list a port before it has written its frontend. */
	if (!frontend) {
		const bool listed = port_is_listed(work->key.protocol, bpf_ntohs(work->key.dport));

		return listed && cilium_ports_are_shared() ? HOST_REFUSED : left_to_cilium;
	}
	if (!(frontend->flags & FRONTEND_DELEGATES))
		return HOST_OPEN;

	/* Our NAT applies no source ranges to the tunnel. */
	if (!cilium_ports_are_shared() || (frontend->flags & FRONTEND_SOURCES))
		return left_to_cilium;
	if (frontend->flags & FRONTEND_L7_TARGET)
		return HOST_OPEN;

	switch (port_backends_of(frontend)) {
	case PORT_HAS_PODS:
		return HOST_OPEN;
	case PORT_HAS_OTHERS:
		return left_to_cilium;
	default:
		return host_socket_state(skb, work) ? HOST_SERVER : HOST_REFUSED;
	}
}

/* Returns the enum host_access of a port in work->key that no map has. It may be a node port that the
 * agent has yet to learn, which returned packets would reach without their identity, past deny rules. */
__noinline int unlisted_port_access(struct __sk_buff *skb, __u32 cluster, __u32 path)
{
	const bool is_cilium = beside_cilium && path == PATH_REAL_IP;
	struct nat_work *work = nat_scratch();
	__u16 port;

	if (!work || joined_host || path == PATH_TUNNEL_ONLY)
		return HOST_SERVER;
	if (is_cilium && (!cilium_ports_are_shared() || work->key.protocol == IPPROTO_SCTP))
		return HOST_SERVER;
	port = bpf_ntohs(work->key.dport);
	if (port < FIRST_NODE_PORT || port > LAST_NODE_PORT)
		return HOST_SERVER;

	/* Only kube-proxy serves SCTP, whose sockets cannot be looked up. */
	if (work->key.protocol == IPPROTO_SCTP ? !chained_cluster : host_socket_state(skb, work))
		return HOST_SERVER;
	if (peer_is_scoped(cluster))
		return HOST_HIDDEN;
	return is_cilium ? HOST_REFUSED : HOST_OPEN;
}

/* Reports whether a packet other than a SYN, for a port with that access, continues a connection. */
static __noinline bool is_host_reply(struct __sk_buff *skb, struct nat_work *work, int access)
{
	const __u8 protocol = work->packet.tuple.protocol;

	/* A segment that only a listener would get is of a connection that began outside the tunnel.
	 * One without any socket may be a late reply, which must not be sent on in plaintext. */
	if (access == HOST_SERVER && protocol == IPPROTO_TCP && host_socket_state(skb, work) != BPF_TCP_LISTEN)
		return true;
	if (nat_track_single(false))
		return true;
	return access == HOST_SERVER && protocol == IPPROTO_UDP && host_socket_state(skb, work) == BPF_TCP_ESTABLISHED;
}

/* Returns the enum host_access of a packet that connection_read has parsed. */
static __always_inline int connection_access(struct __sk_buff *skb, struct nat_work *work, __u32 cluster, __u32 path)
{
	bool listed;
	int access;

	work->key = work->packet.tuple;
	work->key.cluster = NAT_HOST_REPLIES;
	access = host_port_access(cluster);
	listed = access != HOST_SERVER;
	if (beside_cilium && access == HOST_OPEN)
		access = cilium_port_access(skb, path);

	/* A connection outlives its Service's last backend. */
	if (access == HOST_REFUSED && work->key.protocol == IPPROTO_TCP && !is_syn(&work->packet))
		return HOST_OPEN;
	if (access == HOST_OPEN || (!is_syn(&work->packet) && is_host_reply(skb, work, access)))
		return HOST_OPEN;
	return listed ? access : unlisted_port_access(skb, cluster, path);
}

/* Reports whether a packet that connection_read has rejected may have ports nevertheless. */
static __always_inline bool hides_ports(const struct nat_packet *n)
{
	return !is_ping(n) && !(n->version == 4 && n->tuple.protocol == IPPROTO_AH);
}

static __noinline bool is_in_cluster(const struct ip_addr *a, __u32 cluster)
{
	const struct address *address = address_lookup(a);

	return address && address->owner == cluster;
}

/* Makes the later fragments of a server's packet follow the first, if they share no ports. */
static __always_inline void fragments_follow(const struct nat_work *work)
{
	struct fragmented *first = bpf_map_lookup_elem(&fragmented, &work->fragment.key);

	if (first && !first->ports[1])
		first->ports[0] = 1;
}

/* Returns the enum host_access of a cluster's packet to an address of this node. Where a ping
 * has no other way than the tunnel, it is open: no socket can serve it. */
__noinline int host_access_of(struct __sk_buff *skb, __u32 cluster, __u32 path)
{
	struct nat_work *work = nat_scratch();
	const struct nat_packet *n;
	int access = HOST_SERVER;
	bool known;

	if (!work)
		return HOST_HIDDEN;
	n = &work->packet;
	known = connection_read(skb);

	/* An error opens nothing, but could disturb a connection to a third party. */
	if (n->quoted)
		return is_in_cluster(&n->tuple.src, cluster) ? HOST_OPEN : HOST_HIDDEN;
	/* A later fragment is of no use without the first. */
	if (!known && !n->ports)
		return n->tuple.sport ? HOST_SERVER : HOST_OPEN;
	if (!known && hides_ports(n))
		return HOST_UNKNOWN;

	if (known && is_ping(n))
		access = path == PATH_DIRECT && is_ping_request(skb, n) ? HOST_SERVER : HOST_OPEN;
	else if (known)
		access = connection_access(skb, work, cluster, path);
	if (access == HOST_SERVER && work->headers.fragment)
		fragments_follow(work);
	return access;
}

/* Admits the replies to a packet that the host sends to a cluster. Returns false if there is no room. */
__noinline int host_admit_replies(struct __sk_buff *skb, __u32 cluster)
{
	struct nat_work *work = nat_scratch();
	int access;

	if (!work || !connection_read(skb) || work->packet.quoted || is_ping(&work->packet))
		return true;
	nat_tuple_reverse(&work->key, &work->packet.tuple);
	work->key.cluster = NAT_HOST_REPLIES;
	access = host_port_access(cluster);

	/* A datagram from an open port is a server's: its client must lose access with the port. */
	if (work->key.protocol != IPPROTO_TCP)
		return nat_track_single(true) || access == HOST_OPEN || nat_open_single(work, 0, 0);

	/* The kernel, or its NAT, may choose a source port that is also a server's. */
	if (!is_syn(&work->packet) || access == HOST_OPEN ||
	    (access == HOST_SERVER && host_socket_state(skb, work) != BPF_TCP_LISTEN))
		return true;
	work->entry.to = work->key;
	work->entry.backend = 0;
	work->entry.state = 0;
	return nat_add_single(0);
}
