// Package datapath loads, attaches and pins the BPF programs in bpf/, and
// reconciles their maps with the desired state. It hides github.com/cilium/ebpf
// from the rest of Causeway.
//
// Start with [Load] in datapath.go. Each map has a type that a reconciler writes:
// [EndpointMap] for local pods, [AddressMap] for the mesh's addresses, [TunnelMap]
// for nodes, and [FrontendMap] and [TargetMap] for Services. The files named
// *_bpfel.go are generated from bpf/, whose headers bpf/lib/README.md describes.
//
// The main programs and their attach points are:
//
//	bpf/pod.c          tc ingress on the host side of every pod's veth
//	bpf/overlay.c      tc ingress and egress on the VXLAN device; replies to probes
//	bpf/socket.c       the cgroup's connect, sendmsg, recvmsg, getpeername hooks
//	bpf/flows.c        tc egress on every pod's veth; sweeps the table of flows
//	fault/bpf/fault.c  tc ingress in the test-bed's underlay; injects packet loss
//
// Maps, links and programs are pinned in bpffs, so forwarding continues while
// no agent runs. On startup, an agent reuses the maps, replaces the programs
// atomically, and writes only the entries that differ.
//
// Each map type's Update and Delete are idempotent. Prune removes stale
// entries, but only those of clusters that have fully synced.
package datapath
