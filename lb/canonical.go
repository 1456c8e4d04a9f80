package lb

import (
	"net/netip"
	"strings"
	"sync"

	"causeway/internal/canonjson"
	"causeway/internal/codec"
	"causeway/internal/l4"
)

var expandBuffers = sync.Pool{New: func() any { return new([codec.MaxValue]byte) }}

// unmarshalSlice is Expand and Unmarshal with a fast path, because every agent
// decodes a whole slice for each endpoint change in the mesh. It reuses the
// memory of backends.
func unmarshalSlice(value []byte, backends []SliceBackend) (Slice, error) {
	buffer := expandBuffers.Get().(*[codec.MaxValue]byte)
	defer expandBuffers.Put(buffer)
	value, err := codec.ExpandInto(buffer[:0], value)
	if err != nil {
		return Slice{}, err
	}
	if s, ok := canonicalSlice(value, backends); ok {
		return s, nil
	}
	var s Slice
	err = codec.Unmarshal(value, &s)
	return s, err
}

// canonicalSlice parses the JSON that EncodeSlice writes for a slice with ports.
// It may return false for any other input, valid or not.
func canonicalSlice(value []byte, backends []SliceBackend) (s Slice, ok bool) {
	if len(value) > codec.MaxValue {
		return s, false
	}

	r := canonjson.Reader(value)
	s.Cluster = r.Text(`{"cluster":"`)
	s.ClusterID = uint8(r.Uint(`,"clusterID":`, 8))
	s.Service.Namespace = r.Text(`,"service":{"namespace":"`)
	s.Service.Name = r.Text(`,"name":"`)
	s.Slice = r.Text(`},"slice":"`)
	s.Node = r.Text(`,"node":"`)
	s.Incarnation = r.Uint(`,"incarnation":`, 64)
	s.Sequence = r.Uint(`,"sequence":`, 64)

	// The fields whose prefix has a brace are required.
	if s.Cluster == "" || s.Service.Namespace == "" || s.Slice == "" || !r.Skip(`,"ports":[{`) {
		return s, false
	}

	for more := true; more; more = r.Skip("},{") {
		port, ok := canonicalPort(&r)
		if !ok {
			return s, false
		}
		s.Ports = append(s.Ports, port)
	}

	if !r.Skip(`}],"backends":[{`) {
		return s, false
	}

	s.Backends = backends[:0]
	if backends == nil {
		s.Backends = make([]SliceBackend, 0, min(strings.Count(string(r), "{")+1, MaxSliceBackends))
	}

	for more := true; more; more = r.Skip("},{") {
		ip, err := netip.ParseAddr(r.Text(`"ip":"`))
		if err != nil {
			return s, false
		}
		s.Backends = append(s.Backends, SliceBackend{
			Address: ip, Endpoint: r.Text(`,"endpoint":"`), Node: r.Text(`,"node":"`),
			Terminating: r.Skip(`,"terminating":true`), Hostname: r.Text(`,"hostname":"`),
		})
	}
	return s, r == "}]}"
}

func canonicalPort(r *canonjson.Reader) (p BackendPort, ok bool) {
	unread := len(*r)
	p.Name = r.Text(`"name":"`)
	if len(*r) < unread && !r.Skip(",") {
		return p, false
	}
	p.Protocol = l4.Protocol(r.Text(`"protocol":"`))
	p.Port = uint16(r.Uint(`,"port":`, 16))
	return p, p.Protocol != ""
}
