/* Chained mode: other clusters' connections that kube-proxy or a host port translates.
 *
 * Their requests reach the pod through the host stack, and may keep their source. A reply
 * that went straight into the tunnel would keep the pod's address, and the client would
 * reset it. So replies return the way that their connection came.
 *
 * The entries share NAT_TUNNEL_ARRIVALS with cluster_tunnel.h and handover.h, whose remote
 * addresses differ. */
#pragma once

#include "addresses.h"
#include "alias_ranges.h"
#include "conn_table.h"
#include "conn_tuple.h"
#include "endpoints.h"
#include "handover_stage.h"
#include "identity.h"
#include "nat.h"
#include "nat_entries.h"
#include "nat_packet.h"
#include "net.h"
#include "nodes.h"

/* Stored in nat.backend, apart from the bits of enum handover_flag. */
#define CAME_THROUGH_STACK 4

/* A bit of skb->tc_index, apart from Cilium's. The packet was addressed to the pod itself, or
 * comes from a local pod. If it has a peer's source, that is forged, and must not take the
 * pod's packets out of the encrypted tunnel. */
#define NO_PEER_REQUEST 0x4000

/* The priority of a forwarded reply whose DNAT has been reversed; see tunnel/host/peerclients.go. */
#define TRANSLATED_REPLY_TAG 0xca000008

/* Sets NO_PEER_REQUEST on an external interface. Returns 0. */
__noinline int foreign_nat_from_outside(struct __sk_buff *skb)
{
	struct packet p;

	if (packet_is_ip(skb) && packet_parse(skb, &p) && endpoint_lookup(&p.dst))
		skb->tc_index |= NO_PEER_REQUEST;
	return 0;
}

/* Returns the entry for the packet that nat_read has parsed, and leaves its key in work->key. */
static __always_inline const struct nat *foreign_nat_find(struct nat_work *work, bool from_pod)
{
	if (from_pod)
		nat_tuple_reverse(&work->key, &work->packet.tuple);
	else
		work->key = work->packet.tuple;
	work->key.cluster = NAT_TUNNEL_ARRIVALS;
	return nat_lookup(&work->key);
}

/* Adds or replaces the entry of foreign_nat_find. Returns false if there is no room. */
static __always_inline bool foreign_nat_add(struct nat_work *work, __u32 path)
{
	if (work->packet.flags & TCP_RST)
		return true;

	work->entry.to = work->key;
	work->entry.backend = path;
	work->entry.state = is_syn(&work->packet) ? NAT_OPENING : 0;
	return nat_add_single(0);
}

/* Reports whether the stack has forwarded a packet from another cluster, and translated it. */
static __noinline bool is_translated_from_peer(const struct __sk_buff *skb, const struct ip_addr *from)
{
	const struct address *src;

	if (!skb->ingress_ifindex || (skb->tc_index & NO_PEER_REQUEST))
		return false;

	src = address_lookup(from);
	if (!src)
		return is_tunneled_real_ip(from);
	return src->kind == ADDRESS_REMOTE && src->owner != chained_cluster && !in_both_meshes(from);
}

/* Returns false if there is no room. Any packet adds an entry, not only a SYN, because the
 * connection may be older than the peering. */
__noinline int foreign_nat_track_stack(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch();
	const struct nat *entry;

	if (!work || !nat_read(skb) || work->packet.quoted)
		return true;

	entry = foreign_nat_find(work, false);
	if (entry && entry->backend == CAME_THROUGH_STACK) {
		if (nat_track_single(true))
			return true;
	} else if (entry && !nat_is_closed(entry) && !nat_is_expired(entry)) {
		/* A forged packet must not move a connection out of the encrypted tunnel. */
		return true;
	}
	return foreign_nat_add(work, CAME_THROUGH_STACK);
}

/* Records a packet that the host stack sends to a pod. Returns false if there is no room. */
static __always_inline bool foreign_nat_from_stack(struct __sk_buff *skb, const struct packet *p,
						   const struct endpoint *ep)
{
	if (!chained_cluster || !is_translated_from_peer(skb, &p->src))
		return true;

	endpoint_set_flag(ep, ENDPOINT_FOREIGN_NAT);
	return foreign_nat_track_stack(skb);
}

/* Returns 0. A full table is no reason to drop the packet: the tunnel is the default path. */
__noinline int foreign_nat_track_tunnel(struct __sk_buff *skb, __u32 sender)
{
	struct nat_work *work = nat_scratch();
	const struct nat *entry;

	if (!work || !nat_read(skb) || work->packet.quoted)
		return 0;

	/* The client now uses these ports for the pod's own address. */
	entry = foreign_nat_find(work, false);
	if (entry && entry->backend == CAME_THROUGH_STACK)
		nat_forget(&work->key);

	/* Only the route to a node is not the tunnel. A UDP socket may alternate between both paths. */
	if (sender == IDENTITY_REMOTE_NODE && work->key.protocol == IPPROTO_TCP && !nat_track_single(true))
		foreign_nat_add(work, 0);
	return 0;
}

/* Reports whether a pod's connections with an identity of another cluster may have entries. */
static __always_inline bool foreign_nat_applies(const struct endpoint *ep, __u32 peer)
{
	return chained_cluster && (peer == IDENTITY_REMOTE_NODE || (ep->flags & ENDPOINT_FOREIGN_NAT));
}

/* Reports whether a pod's packet must return through the host stack. */
__noinline int foreign_nat_is_reply(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch();
	const struct nat *entry;

	if (!work || !nat_read(skb))
		return false;

	entry = foreign_nat_find(work, true);
	return entry && nat_track_single(false) && entry->backend == CAME_THROUGH_STACK;
}
