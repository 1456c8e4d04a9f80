/* Adds and removes the NAT table's connections. The reverse entry is the main one. */
#pragma once

#include "conn_ledger.h"
#include "conn_table.h"
#include "conn_tuple.h"
#include "nat.h"
#include "nat_packet.h"
#include "nat_ports.h"
#include "net.h"

/* How many ports are tried per connection. If one client has all that it can get, all
 * tries of another fail twice in a million times. */
#define NAT_TRIES 64
/* This many tries are in sequence, for TCP. The rest are random, to escape a run of ports
 * that are in use. UDP's are all random, which protects DNS (RFC 5452, section 9.2). */
#define NAT_TRIES_IN_SEQUENCE 8
/* From this try on, a port is also taken from a closed or abandoned connection. */
#define NAT_TRIES_PATIENT 16

/* Reports whether a main entry is its connection's only one. */
static __always_inline bool nat_is_single(const struct nat_tuple *key, const struct nat *entry)
{
	return (entry->state & (NAT_OWN | NAT_DELEGATED)) || key->cluster == NAT_HOST_REPLIES ||
	       key->cluster == NAT_TUNNEL_ARRIVALS;
}

static __always_inline const struct ip_addr *nat_client(const struct nat_tuple *key, const struct nat *entry)
{
	if (!nat_is_single(key, entry))
		return &entry->to.dst;
	return (entry->state & NAT_DELEGATED) || key->cluster == NAT_TUNNEL_ARRIVALS ? &key->src : &key->dst;
}

__noinline int nat_inspect(void)
{
	struct conn_work *w = conn_scratch();
	const struct nat *entry = w ? nat_lookup(&w->view.key.tuple) : NULL;

	if (!entry)
		return CONN_GONE;
	w->view.client = *nat_client(&w->view.key.tuple, entry);
	w->view.seen = entry->seen;
	w->view.slot = entry->seen & CONN_SLOT_MASK;
	return nat_phase(entry);
}

/* Returns the other entry of the connection that has one with view.key, and sets w->other
 * to its key. */
static __always_inline const struct nat *nat_other_entry(struct conn_work *w, const struct nat *entry)
{
	const struct nat *other;

	nat_tuple_reverse(&w->other.tuple, &entry->to);
	other = nat_lookup(&w->other.tuple);
	if (!other || (other->state & (NAT_OWN | NAT_DELEGATED)))
		return NULL;
	return nat_tuple_is_reverse(&other->to, &w->view.key.tuple) ? other : NULL;
}

__noinline int nat_remove(void)
{
	struct conn_work *w = conn_scratch();
	const struct nat *entry = w ? nat_lookup(&w->view.key.tuple) : NULL;

	if (!entry)
		return 0;
	if (!nat_is_single(&w->view.key.tuple, entry) && nat_other_entry(w, entry))
		nat_delete(&w->other.tuple);
	nat_delete(&w->view.key.tuple);
	return 0;
}

CONN_ADMISSION(nat, CONN_NAT)

/* Deletes the connection that has an entry with a key, if there is one. Returns 0. */
__noinline int nat_forget(const struct nat_tuple *key)
{
	struct conn_work *w;

	if (!key || !(w = conn_scratch()))
		return 0;
	w->view.key.tuple = *key;
	return nat_remove();
}

/* Updates the reverse entry that a backend's packet matches. Returns false if the packet
 * is a direct connection's.
 *
 * Direct connections have no entries, so a client's port may already be in use for the
 * backend. That responds to the SYN with an ACK (RFC 5961, section 4.2). The client gets
 * the first one, which makes Linux repeat the SYN at once, and then another port. */
static __always_inline bool nat_track_reply(struct nat *reverse, const struct nat_packet *n)
{
	if (!(reverse->state & NAT_ANSWERED) && n->flags && !n->quoted && n->tuple.dport == reverse->to.dport) {
		if (n->flags & TCP_SYN) {
			reverse->state &= ~NAT_CONTESTED;
		} else if (nat_is_contested(reverse)) {
			return false;
		} else if (!(n->flags & TCP_RST)) {
			reverse->state |= NAT_CONTESTED;
			return true;
		}
	}
	nat_touch(reverse, n, false);
	return true;
}

/* Tracks a reply, and returns its connection's reverse entry or NULL. A SYN-ACK on one
 * that has ended is for a direct connection that has taken over its ports. */
static __always_inline struct nat *nat_lookup_reply(const struct nat_packet *n)
{
	struct nat *reverse = nat_lookup(&n->tuple);

	if (reverse && (n->flags & TCP_SYN) && (nat_is_closed(reverse) || nat_is_expired(reverse))) {
		nat_forget(&n->tuple);
		return NULL;
	}
	return reverse && nat_track_reply(reverse, n) ? reverse : NULL;
}

/* Adds work->entry as the only entry of a connection with the key work->key. Returns false
 * if there is no room. lane is from conn_lane_of, or 0. */
__noinline int nat_add_single(__u32 lane)
{
	struct nat_work *work = nat_scratch();
	struct conn_work *w;

	if (!work || !nat_reserve(conn_holder_in_lane(nat_client(&work->key, &work->entry), lane)) ||
	    !(w = conn_scratch()))
		return false;
	w->view.key.tuple = work->key;
	work->entry.seen = conn_stamp(w->now, w->slot);
	return conn_commit(nat_store(conn_segment(w), &work->key, &work->entry, BPF_ANY));
}

/* A pinned map may hold an untranslated connection as a bare key, with a value of zeros.
 * Its next packet or ../nat_sweep.c completes the entry, whichever comes first. */
static __always_inline void nat_complete_bare(struct nat *entry, const struct nat_tuple *key)
{
	entry->to = *key;
	entry->state = NAT_ANSWERED;
}

/* Tracks the packet on an untranslated connection with the key work->key. Reports whether
 * that exists. A client's SYN belongs to none that has ended. */
__noinline int nat_track_single(int from_client)
{
	struct nat_work *work = nat_scratch();
	struct nat *entry = work ? nat_lookup(&work->key) : NULL;

	if (!entry || (is_syn(&work->packet) && (!from_client || nat_phase(entry) != CONN_OPEN)))
		return false;
	if (!entry->to.protocol)
		nat_complete_bare(entry, &work->key);
	else if (nat_is_expired(entry))
		return false;
	nat_touch(entry, &work->packet, from_client);
	return true;
}

/* Adds the connection for which nat_track_single has failed. */
static __always_inline bool nat_open_single(struct nat_work *work, __u32 state, __u32 lane)
{
	work->entry.to = work->key;
	work->entry.backend = 0;
	work->entry.state = is_syn(&work->packet) ? state | NAT_OPENING : state;
	return nat_add_single(lane);
}

/* Reports whether a new connection may take the tuple of another. */
static __always_inline bool nat_gives_way(const struct nat *other, bool urgent)
{
	const enum conn_phase phase = nat_phase(other);

	if (nat_is_expired(other))
		return true;
	return urgent && (phase == CONN_CLOSED ||
			  (phase == CONN_PENDING && conn_is_idle(other->seen, bpf_ktime_get_coarse_ns(), CONN_LINGER)));
}

/* Adds work->entry as the reverse entry for work->to, and leaves its key in view.key. It
 * needs a reserved slot. Returns false if another connection is using the tuple. */
__noinline int nat_claim(int urgent)
{
	struct nat_work *work = nat_scratch();
	const struct nat *other;
	struct conn_work *w;

	if (!work || !(w = conn_scratch()))
		return false;
	nat_tuple_reverse(&w->view.key.tuple, &work->to);
	other = nat_lookup(&w->view.key.tuple);
	if (other) {
		if (!nat_gives_way(other, urgent) && !nat_tuple_equal(&other->to, &work->entry.to))
			return false;
		nat_remove();
	}
	return nat_store(conn_segment(w), &w->view.key, &work->entry, BPF_NOEXIST);
}

/* Returns the source port for a try at a connection to work->to. A connection that keeps its
 * client's IP gets a random one: other nodes choose ports for that IP too, and two sequences
 * that meet would collide in every connection. */
__noinline int nat_draw_port(__u32 attempt)
{
	const struct nat_work *work = nat_scratch();

	if (work && work->to.protocol == IPPROTO_TCP && attempt < NAT_TRIES_IN_SEQUENCE &&
	    !ip_addr_equal(&work->to.src, &work->packet.tuple.src))
		return nat_port(NAT_PORTS_POD_SIDE, nat_next_choice(&work->to.dst, work->to.dport));
	return nat_port(NAT_PORTS_POD_SIDE, bpf_get_prandom_u32());
}

static long nat_try_port(__u32 attempt, void *unused)
{
	struct nat_work *work = nat_scratch();
	const struct conn_work *w;

	if (!work || !(w = conn_scratch()))
		return 1;
	work->to.sport = nat_draw_port(attempt);
	if (!nat_port_is_withheld(w->holder, work->to.sport) && nat_claim(attempt >= NAT_TRIES_PATIENT))
		return 1;
	work->to.sport = 0;
	return 0;
}

/* Like nat_claim, with any free source port. */
static __always_inline bool nat_claim_port(struct nat_work *work)
{
	bpf_loop(NAT_TRIES, nat_try_port, NULL, 0);
	return work->to.sport;
}
