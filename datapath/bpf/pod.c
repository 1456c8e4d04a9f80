/* Pod egress: tc ingress on the host side of the veth. One program serves all pods. */
#include "lib/addresses.h"
#include "lib/attempts.h"
#include "lib/deliver.h"
#include "lib/drops.h"
#include "lib/endpoints.h"
#include "lib/expected_backend.h"
#include "lib/expected_identity.h"
#include "lib/external_frontends.h"
#include "lib/flow_stats.h"
#include "lib/flow_track.h"
#include "lib/gateway.h"
#include "lib/host_addresses.h"
#include "lib/identity.h"
#include "lib/l7.h"
#include "lib/masquerade.h"
#include "lib/nat_reply.h"
#include "lib/native.h"
#include "lib/native_send.h"
#include "lib/net.h"
#include "lib/pod_balance.h"
#include "lib/pod_side.h"
#include "lib/policy_cache.h"
#include "lib/policy_call.h"
#include "lib/policy_programs.h"
#include "lib/real_node_ips.h"
#include "lib/reject.h"
#include "lib/returned_flows.h"
#include "lib/send.h"
#include "lib/sent_packets.h"
#include "lib/socket_backends.h"
#include "lib/udp_host_stand_ins.h"
#include "lib/verdict.h"

static __always_inline int to_stack(struct __sk_buff *skb, const struct packet *p, const struct endpoint *src,
				    __u32 peer)
{
	flow_stats_add(skb, p, EGRESS, src->identity, peer);
	flow_sent(skb, src->identity, peer);
	return forwarded(skb, EGRESS, host_receive(skb, src->identity));
}

static __always_inline int to_world(struct __sk_buff *skb, const struct packet *p, const struct endpoint *src,
				    __u32 peer, __u32 mark)
{
	count_outside_tunnel(skb, p, src, peer, mark);
	sent_by_pod(skb, p, src->identity);
	if (!masquerade_takes(skb, p))
		return forwarded(skb, EGRESS, host_receive(skb, src->identity));
	if (masquerade_send(skb) != TC_ACT_REDIRECT)
		return drop(skb, DROP_MALFORMED, EGRESS);
	return forwarded(skb, EGRESS, TC_ACT_REDIRECT);
}

static __always_inline int to_proxy(struct __sk_buff *skb, const struct endpoint *src)
{
	flow_sent(skb, src->identity, 0);
	return forwarded(skb, EGRESS, PASS);
}

/* Returns why a local pod does not get a packet for a backend, or 0. A pod starts only once this
 * node has dropped the backends at its address, so only a socket's earlier choice can be stale.
 * While labels change, the endpoint and the address entry differ for a moment. */
static __always_inline int check_local_backend(struct __sk_buff *skb, const struct packet *p, const struct endpoint *dst,
					       __u32 backend)
{
	if (backend != dst->identity && backend != backend_identity(&p->dst))
		return DROP_MOVED;
	return link_is_gone(skb, dst->ifindex) ? DROP_NO_ENDPOINT : 0;
}

SEC("tc")
int from_pod(struct __sk_buff *skb)
{
	__u32 mark = policy_take_mark(skb);
	const struct endpoint *src, *dst;
	const struct address *address;
	struct packet p;
	__u32 backend;
	int verdict;

	if (mark == MARK_FOR_PROXY)
		return pass_to_proxy(skb);
	if (skb->mark == MARK_REFUSAL)
		return pod_take_refusal(skb);
	if (skb->protocol == bpf_htons(ETH_P_ARP))
		return PASS;
	if (!packet_is_ip(skb))
		return drop(skb, DROP_NOT_IP, EGRESS);
	if (!packet_parse(skb, &p))
		return drop(skb, DROP_MALFORMED, EGRESS);
	if (packet_is_link_local(&p))
		return drop(skb, DROP_IPV6_LINK_LOCAL, EGRESS);

	src = endpoint_lookup(&p.src);
	if (!src || src->ifindex != skb->ifindex)
		return drop(skb, DROP_SPOOFED_ADDRESS, EGRESS);
	if (__builtin_memcmp(p.mac, src->mac, ETH_ALEN))
		return drop(skb, DROP_SPOOFED_MAC, EGRESS);
	/* The pod uses the host side's original MAC. If that has changed since, the
	 * kernel classifies the packet as another host's. */
	if (skb->pkt_type == PACKET_OTHERHOST)
		bpf_skb_change_type(skb, PACKET_HOST);
	if (mark != MARK_ALLOWED && pod_balance(skb, &p, src, &verdict))
		return verdict;
	if ((src->flags & ENDPOINT_POLICY) && mark != MARK_ALLOWED) {
		if (!policy_cache_allows(skb, src->ifindex, EGRESS, 0))
			return policy_call(skb, EGRESS, src->identity);
		mark = MARK_ALLOWED;
	}

	if (endpoint_may_serve_nat(src) && outside_is_used() && nat_reply(skb, &p, EGRESS, &verdict))
		return verdict;
	if (ip_addr_is(&p.dst, &node_address) || ip_addr_is(&p.dst, &node_other))
		return to_stack(skb, &p, src, IDENTITY_HOST);
	backend = pod_expects(skb, &p, src);
	if (native_ifindex && (!backend || native_reaches_backend(&p, backend)) &&
	    (verdict = native_send(skb, &p, src->identity, EGRESS)) != PASS)
		return verdict;
	dst = endpoint_lookup(&p.dst);
	if (dst && backend && (verdict = check_local_backend(skb, &p, dst, backend)))
		return refuse_from_pod(skb, &p, verdict);
	if (dst) {
		flow_sent(skb, src->identity, dst->identity);
		return endpoint_deliver(skb, &p, dst, src->identity, EGRESS);
	}
	if (is_pod_side(&p.dst))
		return is_tcp_reply(skb, &p) ? to_proxy(skb, src) : drop(skb, DROP_NO_ENDPOINT, EGRESS);

	address = address_lookup(&p.dst);
	if ((!address || address->kind == ADDRESS_BLACKHOLE) && gateway_is_virtual(&p.dst))
		return to_stack(skb, &p, src, IDENTITY_INGRESS);
	if (!address && !real_ip_route(skb, &p, src->identity, mark, &address))
		return refuse_from_pod(skb, &p, DROP_TABLE_FULL);
	if (!address || takes_own_network(skb, src, address, mark))
		return to_world(skb, &p, src, address ? IDENTITY_REMOTE_NODE : IDENTITY_WORLD, mark);
	switch (address->kind) {
	case ADDRESS_REMOTE:
		return send_from_pod(skb, &p, src, address, mark, backend);
	case ADDRESS_LOCAL:
		return refuse_from_pod(skb, &p, DROP_NO_ENDPOINT);
	default:
		if (l7_has_address(&p.dst))
			return to_proxy(skb, src); /* proxy.c assigns it to the proxy, or rejects it. */
		return pod_drop_unused(skb, &p, src);
	}
}

char _license[] SEC("license") = "Dual MIT/GPL";
