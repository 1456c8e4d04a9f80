/* Marks the connections on which a proxy sends only requests that have passed a Service's
 * authentication. A guarded port admits those; see policy_guards.h.
 *
 * The proxy says so in its socket's priority, which no pod can forge. In the tunnel that
 * becomes a bit of the destination MAC, which every sending node overwrites. */
#pragma once

#include "expected_identity.h"
#include "gateway.h"
#include "identity.h"
#include "net.h"
#include "pod_side.h"

/* Reports whether a packet is from such a connection of this node's proxies. */
static __noinline bool is_checked_here(struct __sk_buff *skb, const struct ip_addr *src)
{
	const __u32 priority = skb->priority;

	if (skb->ingress_ifindex)
		return false;
	if (priority == GATEWAY_CHECKED)
		return is_from_gateway(skb);
	return is_proxy_tag(priority) && ((priority ^ PROXY_TAG) & PROXY_CHECKED) && is_pod_side(src);
}

/* Marks a packet for the tunnel, after expected_identity_set. */
static __always_inline void checked_set(struct __sk_buff *skb)
{
	__u8 *mac = packet_start(skb);

	if ((void *)(mac + ETH_ALEN) <= packet_end(skb))
		mac[2] |= EXPECTED_CHECKED;
}

/* Reports whether a packet from the tunnel has the mark. */
static __always_inline bool checked_get(struct __sk_buff *skb)
{
	const __u8 *mac = packet_start(skb);

	return (void *)(mac + ETH_ALEN) <= packet_end(skb) && mac_is_checked(mac);
}
