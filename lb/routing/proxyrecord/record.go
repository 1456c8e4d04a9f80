// Package proxyrecord carries records of requests and DNS queries from a proxy
// to the agent, which turns them into flow records.
//
// The proxy appends them to a [Buffer], and the agent drains it with [Read]
// over the proxy's admin socket. The stream is a sequence of frames: the size
// of the payload and the number of lost records, both as 32 bits in little
// endian, then the payload. In it, each record follows its size in 16 bits.
// Readers ignore data after a record's last known field, so fields can be added.
package proxyrecord

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"time"

	"causeway/lb"
	"causeway/lb/routing"
)

// Path is the admin API's route for the stream.
const Path = "/v1/records"

// Protocol is what a record describes.
type Protocol uint8

// The first four equal the values of exchange.Protocol.
const (
	TCP Protocol = iota // a connection that was rejected or audited
	HTTP1
	HTTP2
	GRPC
	DNSOverUDP
	DNSOverTCP
	// ForwardedTCP is a connection that has reached a backend, and whose requests the
	// proxy does not read. It is recorded at its start.
	ForwardedTCP
)

// Record is a finished request or DNS query. After [Read], its slices are valid
// only during the call.
type Record struct {
	Protocol Protocol
	// Redirected is set if a policy redirected the connection to the proxy, and
	// Ingress if that was the backend's policy. The client's port is then unknown.
	Redirected, Ingress bool
	// TLS is set if the proxy terminated the client's TLS connection.
	TLS bool
	// Denied is set if a network policy denied it, and Audited if one in audit
	// mode would have.
	Denied, Audited bool
	End             time.Time
	Took            time.Duration
	// Backend is invalid if none was chosen, and Frontend if the client dialed
	// the backend itself. For a denial, Backend is one of those that were denied.
	Client, Backend, Frontend netip.AddrPort
	// ClientIdentity is 0 if the proxy does not know it.
	ClientIdentity uint32
	Service        lb.Name
	Parent, Route  routing.ID

	// For DNS, Host is the name and Method the type.
	Method, Host, Path []byte
	TraceID            []byte
	Sampled            bool
	// Status is the HTTP status. For DNS it is the response code, or -1 without a
	// response. GRPC is -1 without a gRPC status.
	Status, GRPC, Retries int
	In, Out               int64
	Local                 string

	TTL    uint32
	IPs    []netip.Addr
	CNAMEs []string

	// Detail is the TLS error behind Local, or a policy's note on the request.
	Detail string
}

// Expired is in the Detail of each failure that an expired certificate causes. It is the word
// of crypto/x509 and crypto/tls, whose errors a record has only as text.
const Expired = "expired"

// Limits of a record's fields. Longer ones are truncated.
const (
	maxName    = 255
	maxMethod  = 32
	maxPath    = 512
	maxDetail  = 384
	maxAnswers = 16
	maxCNAMEs  = 4
)

// CleanPath reduces a request target to its path, without the parts that may
// hold credentials: user information, parameters such as ";jsessionid=", the
// query and the fragment.
func CleanPath(target []byte) []byte {
	if len(target) > 0 && target[0] != '/' && string(target) != "*" {
		// The authority ends at the first of these, and may itself contain ";".
		scheme, rest, _ := bytes.Cut(target, []byte("://"))
		i := bytes.IndexAny(rest, "/?#")
		if i < 0 || bytes.ContainsAny(scheme, "?#") {
			return nil
		}
		target = rest[i:]
	}

	target = target[:min(len(target), maxPath)]
	for i, c := range target {
		if c == '?' || c == '#' || c == ';' {
			return target[:i]
		}
	}
	return target
}

// CleanHost reduces an authority to its host and port.
func CleanHost(host []byte) []byte {
	host = host[bytes.LastIndexByte(host, '@')+1:]
	for i, c := range host {
		if c == '/' || c == '?' || c == '#' {
			return host[:i]
		}
	}
	return host
}

func (r *Record) append(b []byte) []byte {
	start := len(b)
	b = append(b, 0, 0, byte(r.Protocol), bit(r.Ingress, 1)|bit(r.Denied, 2)|bit(r.Sampled, 4)|bit(r.Audited, 8)|bit(r.Redirected, 16)|bit(r.TLS, 32))
	b = binary.LittleEndian.AppendUint64(b, uint64(r.End.UnixNano()))
	for _, n := range [...]int64{int64(r.Took), int64(r.ClientIdentity), int64(r.Status), int64(r.GRPC), int64(r.Retries), r.In, r.Out, int64(r.TTL)} {
		b = binary.AppendVarint(b, n)
	}

	for _, a := range [...]netip.AddrPort{r.Client, r.Backend, r.Frontend} {
		b = binary.AppendVarint(appendAddr(b, a.Addr()), int64(a.Port()))
	}

	for _, name := range r.names() {
		b = appendText(b, *name, maxName)
	}

	b = appendText(b, r.Method, maxMethod)
	b = appendText(b, r.Host, maxName)
	b = appendText(b, r.Path, maxPath)
	b = appendText(b, r.TraceID, 32)
	ips := r.IPs[:min(len(r.IPs), maxAnswers)]
	cnames := r.CNAMEs[:min(len(r.CNAMEs), maxCNAMEs)]
	b = append(b, byte(len(ips)), byte(len(cnames)))
	for _, ip := range ips {
		b = appendAddr(b, ip)
	}

	for _, name := range cnames {
		b = appendText(b, name, maxName)
	}

	b = appendText(b, r.Detail, maxDetail)
	binary.LittleEndian.PutUint16(b[start:], uint16(len(b)-start-2))
	return b
}

func (r *Record) names() [9]*string {
	return [...]*string{
		&r.Service.Namespace, &r.Service.Name, &r.Parent.Kind, &r.Parent.Namespace, &r.Parent.Name,
		&r.Route.Kind, &r.Route.Namespace, &r.Route.Name, &r.Local,
	}
}

func bit(set bool, value byte) byte {
	if set {
		return value
	}
	return 0
}

func appendText[T string | []byte](b []byte, text T, limit int) []byte {
	text = text[:min(len(text), limit)]
	return append(binary.AppendVarint(b, int64(len(text))), text...)
}

func appendAddr(b []byte, a netip.Addr) []byte {
	raw := a.As16()
	return appendText(b, raw[16-a.Unmap().BitLen()/8:], 16)
}

// decoder reads one record. After an error it returns zeros.
type decoder struct {
	data   []byte
	failed bool
	// interned avoids allocating the few names that most records repeat.
	interned map[string]string
}

const maxInterned = 1024

func (d *decoder) record(r *Record, data []byte) bool {
	d.data = data
	d.failed = false
	head := d.take(10)
	if d.failed {
		return false
	}

	r.Protocol = Protocol(head[0])
	r.Ingress = head[1]&1 != 0
	r.Denied = head[1]&2 != 0
	r.Sampled = head[1]&4 != 0
	r.Audited = head[1]&8 != 0
	r.Redirected = head[1]&16 != 0
	r.TLS = head[1]&32 != 0
	r.End = time.Unix(0, int64(binary.LittleEndian.Uint64(head[2:])))
	r.Took, r.ClientIdentity = time.Duration(d.number()), uint32(d.number())
	r.Status, r.GRPC, r.Retries = int(d.number()), int(d.number()), int(d.number())
	r.In, r.Out, r.TTL = d.number(), d.number(), uint32(d.number())
	for _, a := range [...]*netip.AddrPort{&r.Client, &r.Backend, &r.Frontend} {
		*a = netip.AddrPortFrom(d.addr(), uint16(d.number()))
	}

	for _, name := range r.names() {
		*name = d.name()
	}

	r.Method, r.Host, r.Path, r.TraceID = d.text(maxMethod), d.text(maxName), d.text(maxPath), d.text(32)
	counts := d.take(2)
	if d.failed || counts[0] > maxAnswers || counts[1] > maxCNAMEs {
		return false
	}

	r.IPs = r.IPs[:0]
	r.CNAMEs = r.CNAMEs[:0]
	for range counts[0] {
		r.IPs = append(r.IPs, d.addr())
	}

	for range counts[1] {
		r.CNAMEs = append(r.CNAMEs, d.name())
	}
	r.Detail = string(d.text(maxDetail))
	return !d.failed && r.Protocol <= ForwardedTCP
}

func (d *decoder) take(n int) (taken []byte) {
	if n > len(d.data) {
		d.failed = true
		return nil
	}
	taken = d.data[:n]
	d.data = d.data[n:]
	return taken
}

func (d *decoder) number() int64 {
	value, n := binary.Varint(d.data)
	if n <= 0 {
		d.failed = true
		return 0
	}
	d.data = d.data[n:]
	return value
}

func (d *decoder) text(limit int64) []byte {
	n := d.number()
	if n < 0 || n > limit {
		d.failed = true
		return nil
	}
	return d.take(int(n))
}

func (d *decoder) addr() netip.Addr {
	a, _ := netip.AddrFromSlice(d.text(16))
	return a.Unmap()
}

func (d *decoder) name() string {
	text := d.text(maxName)
	name, known := d.interned[string(text)]
	if !known {
		if d.interned == nil || len(d.interned) >= maxInterned {
			d.interned = map[string]string{}
		}
		name = string(text)
		d.interned[name] = name
	}
	return name
}
