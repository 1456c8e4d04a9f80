/* Chained mode: the traffic inside the cluster that takes the tunnel instead of the primary
 * plugin's network, because it needs its sender's identity.
 *
 * That is the traffic of auth_roles.h, and connections from a node's pod-side address:
 * those of its proxy and its NAT. */
#pragma once

#include "addresses.h"
#include "alias_ranges.h"
#include "identity.h"
#include "nat.h"
#include "nat_entries.h"
#include "nat_packet.h"
#include "net.h"

/* Reports whether an address is on another node of this cluster, in chained mode. */
static __always_inline bool is_behind_plugin(const struct address *address)
{
	return address && address->kind == ADDRESS_REMOTE && address->owner == chained_cluster;
}

/* Reports whether the primary plugin may use a remote pod-side address too. It can be a
 * bridge's or an overlay's, and the gateway proxy connects from it. So only a connection
 * that came through the tunnel may return that way. A numbered node's address is ours alone. */
static __always_inline bool is_shared_pod_side(const struct address *address)
{
	return !numbered_cluster && is_behind_plugin(address) && !address->identity;
}

enum tunnel_mark {
	TUNNEL_ARRIVED, /* the packet has come through the tunnel */
	TUNNEL_PROXIED, /* likewise, and a proxy has sent it for a pod */
	TUNNEL_BYPASSED, /* it has come through the primary plugin */
	TUNNEL_RETURNS, /* a pod sends it */
};

/* Records how a packet from such an address has arrived, and returns false if there is no
 * room for that. For TUNNEL_RETURNS, it reports whether a reply must take the tunnel. */
__noinline int tunnel_track(struct __sk_buff *skb, __u32 mark)
{
	struct nat_work *work = nat_scratch();
	struct nat_tuple *arrived;

	if (!work || !nat_read(skb))
		return mark != TUNNEL_RETURNS;
	arrived = &work->packet.tuple;
	arrived->cluster = NAT_TUNNEL_ARRIVALS;
	if (mark == TUNNEL_RETURNS) {
		nat_tuple_reverse(&work->key, arrived);
		return nat_track_single(false);
	}
	if (mark == TUNNEL_BYPASSED) {
		nat_forget(arrived);
		return true;
	}
	work->key = *arrived;
	return nat_track_single(true) || nat_open_single(work, 0, mark == TUNNEL_PROXIED ? conn_lane_of(skb) : 0);
}
