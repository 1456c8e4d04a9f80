/* Moves a pod's failed SYN to another backend; see lib/attempts.h. The pod programs tail-call
 * this with an overdue retransmission, or with a refusal. It passes a SYN back to them, which
 * they translate and check like any other, or else gives the refusal to the pod. */
#include <linux/tcp.h>

#include "lib/addresses.h"
#include "lib/alternatives.h"
#include "lib/attempt_replies.h"
#include "lib/attempts.h"
#include "lib/cilium.h"
#include "lib/conn_tuple.h"
#include "lib/endpoints.h"
#include "lib/flow_move.h"
#include "lib/identity.h"
#include "lib/l7.h"
#include "lib/left_neighbors.h"
#include "lib/local_redirects.h"
#include "lib/move_counts.h"
#include "lib/nat.h"
#include "lib/nat_conntrack.h"
#include "lib/nat_entries.h"
#include "lib/nat_packet.h"
#include "lib/net.h"
#include "lib/pod_balance.h"
#include "lib/protocols.h"
#include "lib/reject.h"
#include "lib/services.h"
#include "lib/syn_timeouts.h"
#include "lib/transport_checksum.h"

/* Sets work->to and work->backend to where the SYN has gone. Returns false if it must stay:
 * that is the proxy, the choice is kube-proxy's, or the backend has accepted it. */
static __noinline bool find_current(struct nat_work *work, enum failure_cause cause)
{
	const struct nat *client = nat_lookup(&work->packet.tuple);
	const struct nat *reverse = client ? nat_reverse_entry(work, client) : NULL;

	if (client && (client->state & NAT_DELEGATED))
		return false;
	if (reverse && (reverse->state & NAT_ANSWERED) && cause == FAILURE_SILENT)
		return false;
	work->to = reverse ? client->to : work->packet.tuple;
	work->backend = reverse ? client->backend : 0;
	return !l7_has_address(&work->to.dst);
}

static __always_inline void add_failure(struct attempt *a, const struct failure *failure)
{
	__u32 index = a->failed;

	OPAQUE(index);
	a->failures[index % ATTEMPT_FAILURES] = *failure;
	a->failed++;
	if (failure->cause == FAILURE_SILENT)
		a->round = a->failed;
}

/* Sets s->backend and s->number to the next backend. Returns false if there is none. */
__noinline int find_alternative(void)
{
	const struct nat_work *work = nat_scratch();
	struct search *s = search_scratch();
	const struct frontend *f;
	const struct attempt *a;

	if (!work || !s)
		return false;
	a = &s->attempt;
	f = frontend_for_pod(&work->packet.tuple.src, &a->service, a->service_port, IPPROTO_TCP);
	if (!f)
		return false;

	/* A client with session affinity leaves its backend only if that refuses or is out of
	 * service, and then all its connections go to the same one. */
	s->stays = f->session_seconds && s->current.cause == FAILURE_SILENT;
	s->seed = f->session_seconds ? hash_address(&work->packet.tuple.src, 0) : bpf_get_prandom_u32();
	s->penalty = PENALTY_EXCLUDED;
	search_frontend(s, f, 0);

	f = local_redirect(&a->service, a->service_port, IPPROTO_TCP) ? NULL : wider_frontend(&a->service, a->service_port);
	if (f)
		search_frontend(s, f, PENALTY_RANK);
	return s->penalty < PENALTY_EXCLUDED;
}

/* Removes the entries for the current backend. A silent one keeps its reverse entry, for its
 * late SYN-ACK, and the backend's number there. */
static __noinline void leave_current(struct nat_work *work, enum failure_cause cause)
{
	const struct nat *client = nat_lookup(&work->packet.tuple);
	struct nat *reverse = client ? nat_reverse_entry(work, client) : NULL;

	if (reverse && cause == FAILURE_SILENT)
		reverse->backend = client->backend;
	else
		nat_forget(&work->packet.tuple);
}

/* Translates the attempt to s->backend. Returns false if the NAT table has no room. */
static __noinline bool translate_to(struct nat_work *work, const struct search *s)
{
	const struct nat_tuple *sent = &work->packet.tuple;

	work->link = 0;
	nat_begin(work, 0);
	work->to = *sent;
	work->to.dst = s->backend.address;
	work->to.dport = s->backend.port;
	work->backend = s->number;
	/* A pod that is its own backend sees the Service's address; see nat_pods.h. */
	if (ip_addr_equal(&work->to.src, &work->to.dst))
		work->to.src = s->attempt.service;
	/* Another of the pod's sockets may use the same port for this backend. */
	work->contested = true;
	return !nat_commit();
}

/* Remembers a socket's first backend, if that may be on the pod's own bridge. */
static __noinline void leave_neighbor(const struct endpoint *ep, const struct ip_addr *first)
{
	const struct address *address = address_lookup(first);

	if (address && address->owner == own_cluster)
		left_neighbor_add(ep, first);
}

/* Notes a failure of a locked attempt, and points it at another backend. Returns whether
 * it has. */
static __always_inline bool move(struct nat_work *work, struct search *s, struct attempt *a,
				 const struct endpoint *ep, enum failure_cause cause)
{
	struct failure next;

	if (!find_current(work, cause))
		return false;
	failure_describe(&s->current, &work->to.dst, work->to.dport);
	s->current.cause = cause;
	if (!replies_are_seen(s->current.cluster))
		return false;

	add_failure(a, &s->current);
	if (a->failed - a->round >= ATTEMPT_FAILURES)
		return false;
	s->attempt = *a;
	s->identity = ep->identity;

	if (cause == FAILURE_CONTESTED) {
		s->backend.address = work->to.dst;
		s->backend.port = work->to.dport;
		s->number = work->backend;
	} else if (!find_alternative()) {
		return false;
	}
	failure_describe(&next, &s->backend.address, s->backend.port);
	a->due = syn_due(syn_halvings(next.cluster));

	if (cause != FAILURE_CONTESTED) {
		if (next.backend == s->current.backend)
			return false;
		count_move(a, cause);
		if (flows_enabled)
			flow_move(&work->to);
	}
	leave_current(work, cause);
	if (!translate_to(work, s))
		return false;
	if (chained_cluster)
		leave_neighbor(ep, &work->packet.tuple.dst);
	endpoint_set_flag(ep, ENDPOINT_NAT);
	return true;
}

/* Replaces the packet with the attempt's SYN. */
static __noinline bool restore_syn(struct __sk_buff *skb, const struct nat_work *work, struct attempt *a)
{
	const __u64 ip_len = work->packet.version == 4 ? (a->syn[0] & 0xf) * 4 : sizeof(struct ipv6hdr);
	__u64 len = a->syn_len;
	__u64 tcp_len = len - ip_len;
	__u8 *tcp = a->syn + ip_len;

	OPAQUE(len);
	OPAQUE(tcp_len);
	if (len < sizeof(struct iphdr) || len > ATTEMPT_SYN_MAX || tcp_len < sizeof(struct tcphdr) || tcp_len > 60)
		return false;
	*(__be16 *)(tcp + __builtin_offsetof(struct tcphdr, check)) = 0;

	/* Only a change of length makes the kernel discard its sum over the received packet. */
	if (bpf_skb_change_tail(skb, ETH_HLEN + len + 1, 0) || bpf_skb_change_tail(skb, ETH_HLEN + len, 0) ||
	    bpf_skb_store_bytes(skb, ETH_HLEN, a->syn, len, BPF_F_INVALIDATE_HASH))
		return false;
	return checksum_store(skb, (const struct nat_addresses *)&work->packet.tuple, IPPROTO_TCP, ETH_HLEN + ip_len,
			      bpf_csum_diff(NULL, 0, (__be32 *)tcp, tcp_len, 0));
}

/* Returns the cause that the parsed packet stands for, and gives it the pod's own tuple. */
static __always_inline enum failure_cause read_failure(struct nat_work *work)
{
	struct nat_packet *n = &work->packet;

	n->tuple.cluster = NAT_POD_REQUESTS;
	if (is_syn(n))
		return FAILURE_SILENT;

	nat_tuple_reverse(&work->key, &n->tuple);
	n->tuple = work->key;
	return n->quoted || (n->flags & TCP_RST) ? FAILURE_REFUSED : FAILURE_CONTESTED;
}

/* Deletes a locked attempt and its NAT entries. */
static __always_inline void give_up(struct nat_work *work, struct attempt *a)
{
	nat_forget(&work->packet.tuple);
	attempt_unlock(a, ATTEMPT_SETTLED);
	bpf_map_delete_elem(&attempts, &work->packet.tuple);
}

SEC("tc")
int move_attempt(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch();
	struct search *s = search_scratch();
	const struct endpoint *ep;
	enum failure_cause cause;
	struct attempt *a;
	bool moved;

	if (!work || !s || !nat_read(skb))
		return TC_ACT_SHOT;
	cause = read_failure(work);
	ep = endpoint_lookup(&work->packet.tuple.src);
	a = bpf_map_lookup_elem(&attempts, &work->packet.tuple);
	/* Whoever has the lock, or has settled the attempt, makes this packet obsolete. */
	if (!ep || (a && !attempt_lock(a)))
		return TC_ACT_SHOT;
	if (!a)
		return cause == FAILURE_SILENT ? as_from_pod(skb, ep, 0) : pod_loop_back(skb, ep);

	if (cause == FAILURE_REFUSED && !a->failed)
		a->grace = ATTEMPT_GRACE;
	if (cause == FAILURE_SILENT && a->grace && !--a->grace) {
		give_up(work, a);
		return reject_packet(skb) ? pod_loop_back(skb, ep) : TC_ACT_SHOT;
	}

	a->due = syn_due(SYN_HALVINGS_MAX);
	moved = move(work, s, a, ep, cause);
	if (cause == FAILURE_REFUSED && !moved) {
		give_up(work, a);
		return pod_loop_back(skb, ep);
	}

	attempt_unlock(a, ATTEMPT_PENDING);
	if (cause != FAILURE_SILENT && (!moved || !restore_syn(skb, work, &s->attempt)))
		return TC_ACT_SHOT;
	return as_from_pod(skb, ep, 0);
}

char _license[] SEC("license") = "Dual MIT/GPL";
