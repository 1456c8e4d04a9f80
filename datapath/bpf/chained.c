/* Pod egress in chained mode: tc ingress on the host side of a veth that another CNI
 * plugin created, ahead of that plugin's bridge or routes. Packets to other clusters
 * are tunneled from here, before anything can source-NAT them. All others pass, subject
 * to policy. */
#include "lib/addresses.h"
#include "lib/alias_ranges.h"
#include "lib/cilium.h"
#include "lib/drops.h"
#include "lib/endpoints.h"
#include "lib/flow_stats.h"
#include "lib/flow_track.h"
#include "lib/gateway.h"
#include "lib/identity.h"
#include "lib/net.h"
#include "lib/policy_call.h"
#include "lib/policy_programs.h"
#include "lib/send.h"
#include "lib/verdict.h"

/* Tail-calls the egress policy for a packet that matches no endpoint. The policy
 * program identifies the pod by its interface. Returns if it is not loaded. */
static __always_inline void policy_call_by_link(struct __sk_buff *skb, __u32 mark)
{
	if (mark != MARK_ALLOWED)
		bpf_tail_call(skb, &policy_programs, PROGRAM_EGRESS);
}

/* Leaves a packet to the primary plugin. */
static __always_inline int to_plugin(struct __sk_buff *skb, const struct packet *p, __u32 peer, __u32 mark)
{
	const struct endpoint *src = endpoint_lookup(&p->src);

	if (!src || src->ifindex != skb->ifindex) {
		policy_call_by_link(skb, mark);
		return host_policy_call(skb, INGRESS, IDENTITY_WORLD);
	}
	if ((src->flags & ENDPOINT_POLICY) && mark != MARK_ALLOWED)
		return policy_call(skb, EGRESS, src->identity);
	flow_stats_add(skb, p, EGRESS, src->identity, peer);
	flow_sent(skb, src->identity, peer);
	if (skips_cilium_to_proxy(skb, p))
		return TC_ACT_OK;
	return host_policy_call(skb, INGRESS, src->identity);
}

/* The primary plugin of a cluster that is routed by address has no route to the nodes'
 * pod-side addresses, so their proxies use the tunnel inside the cluster too. */
static __always_inline bool is_remote_proxy(const struct address *address)
{
	return numbered_cluster && address->kind == ADDRESS_REMOTE && !address->identity;
}

SEC("tc")
int from_chained_pod(struct __sk_buff *skb)
{
	const __u32 mark = policy_take_mark(skb);
	const struct address *address;
	const struct endpoint *src;
	struct packet p;

	if (mark == MARK_FOR_PROXY) {
		const int verdict = pass_to_proxy(skb);

		return beside_cilium ? TC_ACT_OK : verdict;
	}
	if (!packet_is_ip(skb) || !packet_parse(skb, &p)) {
		policy_call_by_link(skb, mark);
		return PASS;
	}
	address = address_lookup(&p.dst);
	if ((!address || address->kind == ADDRESS_BLACKHOLE) && gateway_is_virtual(&p.dst))
		return to_plugin(skb, &p, IDENTITY_INGRESS, mark);
	if (!address || (address->owner == own_cluster && !is_remote_proxy(address)) || packet_has_vlan(skb))
		return to_plugin(skb, &p, address ? address->identity : IDENTITY_WORLD, mark);

	src = endpoint_lookup(&p.src);
	if (!src || src->ifindex != skb->ifindex)
		return drop(skb, DROP_SPOOFED_ADDRESS, EGRESS);
	if (__builtin_memcmp(p.mac, src->mac, ETH_ALEN))
		return drop(skb, DROP_SPOOFED_MAC, EGRESS);
	if (address->kind != ADDRESS_REMOTE)
		return drop(skb, DROP_UNUSED_ADDRESS, EGRESS);
	if ((src->flags & ENDPOINT_POLICY) && mark != MARK_ALLOWED)
		return policy_call(skb, EGRESS, src->identity);
	return send_from_pod(skb, &p, src, address, mark);
}

/* tc egress on cilium_host, through which the host stack reaches Cilium's pods. */
SEC("tc")
int to_cilium_host(struct __sk_buff *skb)
{
	const struct endpoint *ep;
	__u8 macs[2 * ETH_ALEN];
	struct packet p;

	if (!packet_is_ip(skb) || !packet_parse(skb, &p) || !skips_cilium_from_proxy(skb, &p))
		return PASS;
	ep = endpoint_lookup(&p.dst);
	if (!ep)
		return PASS;
	__builtin_memcpy(macs, ep->mac, ETH_ALEN);
	__builtin_memcpy(macs + ETH_ALEN, ep->host_mac, ETH_ALEN);
	if (bpf_skb_store_bytes(skb, 0, macs, sizeof(macs), 0))
		return drop(skb, DROP_MALFORMED, INGRESS);
	return bpf_redirect(ep->ifindex, 0); /* through the policy program on the veth */
}

char _license[] SEC("license") = "Dual MIT/GPL";
