/* tc egress on the host side of each pod's veth: packets that the host stack or the primary
 * plugin sends to a pod. Those that our programs redirect bypass this hook. */
#include "lib/addresses.h"
#include "lib/attempt_replies.h"
#include "lib/cluster_tunnel.h"
#include "lib/deliver.h"
#include "lib/drops.h"
#include "lib/endpoints.h"
#include "lib/expected_backend.h"
#include "lib/expected_identity.h"
#include "lib/foreign_nat.h"
#include "lib/gateway.h"
#include "lib/handover.h"
#include "lib/handover_stage.h"
#include "lib/held_netfilter.h"
#include "lib/identity.h"
#include "lib/net.h"
#include "lib/origins.h"
#include "lib/peer_scope.h"
#include "lib/pod_side.h"
#include "lib/real_addresses.h"
#include "lib/returned_flows.h"
#include "lib/settings.h"
#include "lib/udp_host_stand_ins.h"
#include "lib/udp_stand_ins.h"
#include "lib/verdict.h"

/* Returns the sender's identity for a packet from a host socket, or 0. */
static __always_inline __u32 local_sender(struct __sk_buff *skb, const struct packet *p)
{
	const __u32 priority = skb->priority;

	if (skb->ingress_ifindex)
		return 0;
	if (is_from_gateway(skb))
		return IDENTITY_INGRESS;
	return is_pod_side(&p->src) && is_proxy_tag(priority) ? proxy_tag_sender(priority) : IDENTITY_HOST;
}

/* Reports whether the host has forwarded a packet from a peer to a pod that is hidden from
 * it. A peer's node on the same network can route packets there without the tunnel. */
static __noinline bool evades_scope(struct __sk_buff *skb, const struct ip_addr *from, __u32 identity)
{
	const struct address *src;
	__u32 member;

	if (!skb->ingress_ifindex || !peer_is_scoped(ANY_CLUSTER))
		return false;

	src = address_lookup(from);
	if (src && src->kind == ADDRESS_REMOTE)
		return scope_hides(src->owner, identity);

	member = real_member_at(from);
	return member && scope_hides(member_cluster(member), identity);
}

/* Tracks and counts a packet, and restores its Service's address. If the pod has a policy,
 * to_pod in policy.c does that instead, so the order of the two programs does not matter. */
SEC("tc")
int deliver_to_pod(struct __sk_buff *skb)
{
	const struct endpoint *ep;
	enum reply_fate fate;
	struct packet p;
	int reason;

	if (take_delivered_mark(skb))
		return TC_ACT_OK;
	if (!packet_is_ip(skb) || !packet_parse(skb, &p))
		return PASS;
	ep = endpoint_lookup(&p.dst);
	if (!ep || ep->ifindex != skb->ifindex)
		return PASS;
	if (asks_for_local_pod(skb))
		return hold_at_local_pod(skb, ep);
	/* The pod may have lost its policies since it sent this. It must not take it for a reply. */
	if (chained_cluster && origin_is_held(origin_get(skb)))
		return ep->flags & ENDPOINT_POLICY ? PASS : drop(skb, DROP_NO_CONNECTION, INGRESS);

	if (!skb->ingress_ifindex && !endpoint_is_expected(ep, host_expects(skb, &p)))
		return drop(skb, DROP_MOVED, INGRESS);
	reason = host_translate(skb);
	if (reason)
		return drop(skb, reason, INGRESS);
	if (in_both_meshes(&p.src)) {
		if (p.protocol == IPPROTO_UDP && skb->ingress_ifindex)
			handover_bypassed(skb);
	} else if (evades_scope(skb, &p.src, ep->identity) && !returned_flow_admits(skb)) {
		return drop(skb, DROP_SCOPE_DESTINATION, INGRESS);
	}
	if (chained_cluster && !numbered_cluster && !is_tcp_reply(skb, &p) && is_shared_pod_side(address_lookup(&p.src)))
		tunnel_track(skb, TUNNEL_BYPASSED);
	if (ep->flags & ENDPOINT_POLICY)
		return PASS;
	if (!foreign_nat_from_stack(skb, &p, ep))
		return drop(skb, DROP_TABLE_FULL, INGRESS);
	fate = endpoint_receive(skb, &p, ep, local_sender(skb, &p));
	if (reply_is_diverted(fate))
		return reply_divert(skb, ep, fate, INGRESS);
	/* The primary plugin's programs know the connection by its backend. */
	return fate == REPLY_RESTORED ? TC_ACT_OK : PASS;
}

/* Beside Cilium: tc ingress on the pod's side of the veth. Cilium redirects its own packets there,
 * past deliver_to_pod, and its policies must see a reply's real ports first. */
SEC("tc")
int inside_pod(struct __sk_buff *skb)
{
	if (setting(SETTING_POD_STAND_INS) && !(skb->tc_index & PORTS_TRANSLATED))
		stand_in_restore(skb, 0);
	return PASS;
}

char _license[] SEC("license") = "Dual MIT/GPL";
