package udpbind

import (
	"encoding/binary"
	"net/netip"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// An endpoint is a peer's address, and the local address that the peer sent to.
// All packets between the two share one.
type endpoint struct {
	remote  netip.AddrPort
	scope   uint32 // the interface of a link-local remote address
	local   netip.Addr
	cleared atomic.Bool // routing chooses the source address
}

func (e *endpoint) ClearSrc()           { e.cleared.Store(true) }
func (e *endpoint) SrcToString() string { return e.SrcIP().String() }
func (e *endpoint) DstToString() string { return e.remote.String() }
func (e *endpoint) DstIP() netip.Addr   { return e.remote.Addr() }

func (e *endpoint) SrcIP() netip.Addr {
	if e.cleared.Load() {
		return netip.Addr{}
	}
	return e.local
}

func (e *endpoint) DstToBytes() []byte {
	b, _ := e.remote.MarshalBinary() // never fails
	return b
}

// sockaddr holds a struct sockaddr_in or sockaddr_in6.
type sockaddr [unix.SizeofSockaddrInet6]byte

// set stores the remote address of e, and returns its length.
func (a *sockaddr) set(e *endpoint) uint32 {
	*a = sockaddr{}
	binary.BigEndian.PutUint16(a[2:], e.remote.Port())
	if ip := e.remote.Addr(); ip.Is4() {
		binary.NativeEndian.PutUint16(a[:], unix.AF_INET)
		*(*[4]byte)(a[4:]) = ip.As4()
		return unix.SizeofSockaddrInet4
	}
	binary.NativeEndian.PutUint16(a[:], unix.AF_INET6)
	*(*[16]byte)(a[8:]) = e.remote.Addr().As16()
	binary.NativeEndian.PutUint32(a[24:], e.scope)
	return unix.SizeofSockaddrInet6
}

func (a *sockaddr) get() (_ netip.AddrPort, scope uint32) {
	port := binary.BigEndian.Uint16(a[2:])
	if binary.NativeEndian.Uint16(a[:]) == unix.AF_INET {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte(a[4:])), port), 0
	}
	return netip.AddrPortFrom(netip.AddrFrom16([16]byte(a[8:])), port), binary.NativeEndian.Uint32(a[24:])
}

// endpointCache avoids an allocation per message. It is direct-mapped, so
// forged source addresses cannot make it grow.
type endpointCache [1024]*endpoint

func (c *endpointCache) get(from *sockaddr, local netip.Addr) *endpoint {
	remote, scope := from.get()
	ip := remote.Addr().As16()
	hash := binary.BigEndian.Uint64(ip[:]) ^ binary.BigEndian.Uint64(ip[8:]) ^ uint64(remote.Port())<<32
	slot := &c[hash*0x9e3779b97f4a7c15>>54]
	if e := *slot; e == nil || e.remote != remote || e.scope != scope || e.SrcIP() != local {
		*slot = &endpoint{remote: remote, scope: scope, local: local}
	}
	return *slot
}
