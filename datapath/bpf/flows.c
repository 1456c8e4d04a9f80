/* Programs that exist only for flows: tc egress on the host side of each pod's veth,
 * and the sweep of the connection table, which the agent runs. */
#include "lib/endpoints.h"
#include "lib/flow_table.h"
#include "lib/flow_track.h"
#include "lib/gateway.h"
#include "lib/identity.h"
#include "lib/net.h"
#include "lib/pod_side.h"

/* Returns the sender's identity for a packet from a host socket, or 0. */
static __always_inline __u32 local_sender(struct __sk_buff *skb, const struct packet *p)
{
	const __u32 priority = skb->priority;

	if (skb->ingress_ifindex)
		return 0;
	if (is_from_gateway(skb))
		return IDENTITY_INGRESS;
	return is_pod_side(&p->src) && (priority & PROXY_TAG_MASK) == PROXY_TAG ? priority & ~PROXY_TAG_MASK
										: IDENTITY_HOST;
}

/* Counts packets that the host stack or the primary plugin sends to a pod. Packets that
 * our programs redirect bypass this hook. If the pod has a policy, to_pod in policy.c
 * counts them after its verdict. */
SEC("tc")
int count_to_pod(struct __sk_buff *skb)
{
	const struct endpoint *ep;
	struct packet p;

	if (!packet_is_ip(skb) || !packet_parse(skb, &p))
		return PASS;
	ep = endpoint_lookup(&p.dst);
	if (ep && ep->ifindex == skb->ifindex && !(ep->flags & ENDPOINT_POLICY))
		flow_received(skb, ep->identity, local_sender(skb, &p));
	return PASS;
}

/* In seconds. */
#define UPDATE_INTERVAL 5
#define IDLE_CLOSED 2 /* for late packets */
#define IDLE_DATAGRAMS 10
#define IDLE_TCP_ONE_WAY 70 /* above the 64 s between Linux's last two SYNs */
#define IDLE_TCP 900

struct flow_sweep {
	__u32 now; /* in: seconds since boot */
	__u32 open; /* out: the connections that stay open */
	__u32 unfinished; /* out: drain the ring buffer, then run the sweep again */
};

static __always_inline __s32 idle_limit(const struct flow_tuple *key, __u64 state)
{
	if ((state & STATE_ENDED) || (state & STATE_BOTH_FINS) == STATE_BOTH_FINS)
		return IDLE_CLOSED;
	if (key->protocol != IPPROTO_TCP)
		return IDLE_DATAGRAMS;
	return (state & STATE_BOTH_WAYS) != STATE_BOTH_WAYS || (state & STATE_BOTH_FINS) ? IDLE_TCP_ONE_WAY : IDLE_TCP;
}

static long sweep_entry(void *table, const struct flow_tuple *stored, struct flow_entry *e, struct flow_sweep *sweep)
{
	const __u32 packets = e->total.packets[FLOW_SENT] + e->total.packets[FLOW_RECEIVED];
	struct flow_tuple key;
	bool idle;

	if (packets != e->swept_packets) {
		e->swept_packets = packets;
		e->active_at = sweep->now;
	}
	idle = (__s32)(sweep->now - e->active_at) >= idle_limit(stored, e->state);
	if (!idle && flow_is_open(e))
		sweep->open++;
	if (!idle && !(flow_has_unreported(e) && (__s32)(sweep->now - e->reported_at) >= UPDATE_INTERVAL))
		return 0;
	/* Leave half of the ring buffer for packet events. */
	if (bpf_ringbuf_query(&flow_events, BPF_RB_AVAIL_DATA) > FLOW_RING_BYTES / 2) {
		sweep->unfinished = 1;
		return 1;
	}
	key = *stored;
	if (idle) {
		flow_finish(&key, e);
		bpf_map_delete_elem(&flow_table, &key);
	} else {
		flow_report(&key, e, EVENT_UPDATED, 0, 0);
	}
	return 0;
}

/* Reports the counts of long-lived connections, and ends idle ones. */
SEC("syscall")
int sweep_flows(struct flow_sweep *ctx)
{
	struct flow_sweep sweep = { .now = ctx->now };

	bpf_for_each_map_elem(&flow_table, sweep_entry, &sweep, 0);
	ctx->open = sweep.open;
	ctx->unfinished = sweep.unfinished;
	return 0;
}

char _license[] SEC("license") = "Dual MIT/GPL";
