/* What pods and nodes with a policy send and get. The programs are called by the others, see
 * lib/subject.h, but for to_pod, which has what the node's stack sends: tc egress on a pod's link.
 *
 * Their deepest calls take all 8 frames and 512 bytes of stack that Linux 6.1 allows. */
#include "lib/detours.h"
#include "lib/firewall.h"
#include "lib/subject.h"

/* Not 0 where another CNI plugin connects the pods: the ID of this cluster, within which
 * that plugin judges. */
volatile const __u8 chained_cluster = 0;

struct work {
	struct trial trial;
	struct detour detour;
	struct link_tuple key;
	struct packet packet;
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct work);
} policy_work SEC(".maps");

static __always_inline struct work *work_of_cpu(void)
{
	const __u32 only = 0;

	return bpf_map_lookup_elem(&policy_work, &only);
}

static __noinline bool is_ours_to_judge(const struct ip_addr *peer)
{
	const struct address *address;

	if (!chained_cluster)
		return true;
	address = address_lookup(peer);
	return address && address->kind == ADDRESS_REMOTE && address->owner != chained_cluster;
}

/* Returns the way of the packet in the work: an enum way. */
__noinline int judge(struct __sk_buff *skb, __u32 link, __u32 direction, __u32 sender)
{
	const struct subject *subject = bpf_map_lookup_elem(&policy_subjects, &link);
	struct work *w = work_of_cpu();
	struct trial *t;
	enum way way;

	if (!subject)
		return WAY_ON; /* It has lost its last policy just now. */
	if (!w || !transport_parse(skb, &w->packet, &w->trial.packet))
		return WAY_DROP;
	t = &w->trial;
	t->subject = *subject;
	t->now = bpf_ktime_get_coarse_ns();
	t->pod = direction == EGRESS ? w->packet.src : w->packet.dst;
	t->link = w->key.link = link;
	t->direction = direction;
	t->sender = sender;
	if (link == NODE_LINK && node_exempts(skb, t, &w->key))
		return WAY_ON;
	way = t->subject.detours ? detour_follow(skb, t, &w->key, &w->detour) : WAY_ON;
	if (way != WAY_ON || !is_ours_to_judge(direction == EGRESS ? &w->packet.dst : &w->packet.src))
		return way;
	switch (connection_follow(skb, t, &w->key)) {
	case VERDICT_ALLOW:
		if (t->subject.detours && t->packet.begins) {
			/* A far leg that is over must not get its answers. */
			w->key.tuple = nat_turn_round(&t->packet.n.tuple);
			bpf_map_delete_elem(&policy_detours, &w->key);
		}
		return WAY_ON;
	case VERDICT_PROXY:
		/* A connection of TCP that is older than the rule is reset, and its client begins anew. */
		if (t->fresh.question.direction != t->direction || t->packet.n.quoted)
			return t->packet.protocol == IPPROTO_TCP ? WAY_DROP : WAY_ON;
		if (t->direction == INGRESS)
			flow_note(skb, &w->packet, INGRESS, t->subject.identity, t->sender);
		return detour_near(skb, t, &w->detour);
	default:
		return WAY_DROP;
	}
}

/* Has a packet come in by a pod's link, with a mark. */
static __always_inline int as_from_pod(struct __sk_buff *skb, const struct endpoint *ep, __u32 mark)
{
	if (bpf_skb_store_bytes(skb, 0, ep->host_mac, ETH_ALEN, 0) || bpf_skb_store_bytes(skb, ETH_ALEN, ep->mac, ETH_ALEN, 0))
		return drop(skb, DROP_MALFORMED, INGRESS);
	skb->mark = mark;
	return bpf_redirect(ep->ifindex, BPF_F_INGRESS);
}

SEC("tc")
int judge_egress(struct __sk_buff *skb)
{
	struct work *w = work_of_cpu();

	if (!w || !packet_parse(skb, &w->packet))
		return drop(skb, DROP_MALFORMED, EGRESS);
	switch (judge(skb, skb->ifindex, EGRESS, 0)) {
	case WAY_PROXY:
		return subject_to_proxy(skb);
	case WAY_ON:
		skb->mark = MARK_JUDGED;
		bpf_tail_call(skb, &policy_programs, PROGRAM_POD);
	}
	return drop(skb, DROP_POLICY, EGRESS);
}

SEC("tc")
int judge_ingress(struct __sk_buff *skb)
{
	struct work *w = work_of_cpu();
	const struct endpoint *ep;
	__u32 sender = skb->cb[0];

	if (!w || !packet_parse(skb, &w->packet))
		return drop(skb, DROP_MALFORMED, INGRESS);
	ep = endpoint_lookup(&w->packet.dst);
	if (!ep)
		return drop(skb, DROP_NO_ENDPOINT, INGRESS);
	/* Whichever node calls itself so, this one's packets do not come here. */
	if (sender == IDENTITY_HOST)
		sender = IDENTITY_REMOTE_NODE;
	switch (judge(skb, ep->ifindex, INGRESS, sender)) {
	case WAY_PROXY:
		return as_from_pod(skb, ep, MARK_FOR_PROXY);
	case WAY_ON:
		return endpoint_hand_over(skb, &w->packet, ep, sender, INGRESS);
	}
	return drop(skb, DROP_POLICY, INGRESS);
}

static __always_inline int judge_node(struct __sk_buff *skb, enum direction direction, __u32 sender)
{
	struct work *w = work_of_cpu();

	if (!w || packet_is_vlans(skb) || !packet_is_ip(skb))
		return PASS;
	if (!packet_parse(skb, &w->packet))
		return drop(skb, DROP_MALFORMED, direction);
	if (!is_nodes(skb, &w->packet, direction))
		return PASS;
	/* Outside of the tunnel an address can be a node's, and is never believed to be a pod's. */
	if (sender == IDENTITY_HOST || (sender == IDENTITY_WORLD && identity_at(&w->packet.src) == IDENTITY_REMOTE_NODE))
		sender = IDENTITY_REMOTE_NODE;
	return judge(skb, NODE_LINK, direction, sender) == WAY_ON ? PASS : drop(skb, DROP_POLICY, direction);
}

SEC("tc")
int to_node(struct __sk_buff *skb)
{
	return judge_node(skb, INGRESS, skb->cb[0]);
}

SEC("tc")
int from_node(struct __sk_buff *skb)
{
	return judge_node(skb, EGRESS, 0);
}

/* Returns who has sent what the stack has routed. An address counts only if the packet
 * has come by a link at which it was checked. */
static __noinline __u32 routed_sender(struct __sk_buff *skb, const struct packet *p)
{
	const __u32 came_by = skb->ingress_ifindex;
	const struct endpoint *src;
	__u32 identity;

	if (!came_by) {
		identity = is_pod_side(&p->src) ? identity_take_tag(skb) : 0;
		return identity ? identity : IDENTITY_HOST;
	}
	src = endpoint_lookup(&p->src);
	identity = identity_at(&p->src);
	if (src ? src->ifindex == came_by : came_by == tunnel_ifindex && identity != IDENTITY_HOST)
		return identity;
	return IDENTITY_WORLD;
}

SEC("tc")
int to_pod(struct __sk_buff *skb)
{
	struct work *w = work_of_cpu();
	const struct endpoint *ep;

	if (!w || !packet_is_ip(skb) || !packet_parse(skb, &w->packet))
		return PASS;
	if (is_nodes(skb, &w->packet, EGRESS) && judge(skb, NODE_LINK, EGRESS, 0) != WAY_ON)
		return drop(skb, DROP_POLICY, EGRESS);
	/* An agent that knows no policies takes the flag away, and leaves this program. */
	ep = endpoint_lookup(&w->packet.dst);
	if (!ep || ep->ifindex != skb->ifindex || !(ep->flags & ENDPOINT_POLICY))
		return PASS;
	switch (judge(skb, ep->ifindex, INGRESS, routed_sender(skb, &w->packet))) {
	case WAY_DROP:
		return drop(skb, DROP_POLICY, INGRESS);
	case WAY_PROXY:
		return as_from_pod(skb, ep, MARK_FOR_PROXY);
	case WAY_OUT:
		return as_from_pod(skb, ep, MARK_JUDGED);
	}
	return forwarded(skb, INGRESS, PASS);
}

char _license[] SEC("license") = "Dual MIT/GPL";
