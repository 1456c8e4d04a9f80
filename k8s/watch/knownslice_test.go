package watch

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"

	"causeway/internal/dev/testenv"
	"causeway/k8s/internal/fields"
	"causeway/lb"
)

// onWire returns a slice as it is received.
func onWire(t testing.TB, s *discoveryv1.EndpointSlice) *wireSlice {
	t.Helper()
	data, err := s.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	read := new(wireSlice)
	if err := read.Unmarshal(data); err != nil {
		t.Fatal(err)
	}
	return read
}

// sliceAddress is an address in a slice.
type sliceAddress struct {
	slice   string
	address netip.Addr
}

// modelSlices is the reference model. It computes each service's backends from
// scratch, with the API's own types.
func modelSlices(all map[string]*discoveryv1.EndpointSlice) map[lb.Name]map[sliceAddress]lb.Backend {
	model := map[lb.Name]map[sliceAddress]lb.Backend{}
	for name, s := range all {
		service := lb.Name{Namespace: s.Namespace, Name: s.Labels[discoveryv1.LabelServiceName]}
		if model[service] == nil {
			model[service] = map[sliceAddress]lb.Backend{}
		}
		words := map[netip.Addr]lb.Backend{}
		for _, e := range s.Endpoints {
			ready, terminating := fields.Condition(e.Conditions)
			if !ready && !terminating {
				continue
			}
			a := netip.MustParseAddr(e.Addresses[0])
			if other, twice := words[a]; twice && !other.Terminating {
				continue
			}
			words[a] = lb.Backend{
				Address: a, Terminating: terminating, Hostname: ptr.Deref(e.Hostname, ""), Ports: backendPorts(s.Ports),
				Slice: name,
			}
			if e.Hints != nil {
				b := words[a]
				b.Hints = &lb.Hints{Zones: []string{e.Hints.ForZones[0].Name}}
				words[a] = b
			}
		}
		for a, b := range words {
			model[service][sliceAddress{name, a}] = b
		}
	}
	return model
}

// After random changes, mostly to one endpoint, the rows must match the model.
func TestSlicesLikeModel(t *testing.T) {
	testenv.Release(t, testenv.Large)
	for seed := range uint64(30) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runSlicesLikeModel(t, rand.New(rand.NewPCG(seed, 0))) })
	}
}

func runSlicesLikeModel(t *testing.T, r *rand.Rand) {
	s, tables := benchSource(t)
	into := s.sliceStore()
	all := map[string]*discoveryv1.EndpointSlice{}
	for step := range 300 {
		name := string(rune('a' + r.IntN(4)))
		slice := all[name]
		switch {
		case slice == nil:
			slice = newSlice(name, "shop")
			slice.Namespace = "default"
			for range r.IntN(60) {
				slice.Endpoints = append(slice.Endpoints, randomEndpoint(r))
			}
			all[name] = slice
		case r.IntN(20) == 0:
			delete(all, name)
			if err := into.Delete(onWire(t, slice)); err != nil {
				t.Fatal(err)
			}
			slice = nil
		default:
			changeAtRandom(r, slice)
		}
		if slice != nil {
			if err := into.Update(onWire(t, slice)); err != nil {
				t.Fatal(err)
			}
		}
		if r.IntN(20) == 0 { // The source relists after an outage.
			var list []any
			for _, s := range all {
				list = append(list, onWire(t, s))
			}
			if err := into.Replace(list, ""); err != nil {
				t.Fatal(err)
			}
		}
		model := modelSlices(all)
		for _, service := range []string{"shop", "cart"} {
			name := lb.Name{Namespace: "default", Name: service}
			got := map[sliceAddress]lb.Backend{}
			parts := map[string]int{}
			for _, b := range tables.BackendsOf(tables.DB.ReadTxn(), name) {
				parts[b.Slice]++
				for object := range all {
					if _, ok := partOf(object, b.Slice); ok {
						b.Slice = object
					}
				}
				got[sliceAddress{b.Slice, b.Address}] = lb.Backend{
					Address: b.Address, Terminating: b.Terminating, Hostname: b.Hostname, Ports: b.Ports,
					Hints: b.Hints, Slice: b.Slice,
				}
			}
			want := model[name]
			if want == nil {
				want = map[sliceAddress]lb.Backend{}
			}
			if !reflect.DeepEqual(got, want) {
				t.Fatalf("step %d: service %s has\n%+v\nwant\n%+v", step, service, got, want)
			}
			for part, n := range parts {
				if n > lb.MaxSliceBackends {
					t.Fatalf("step %d: %d backends in %s", step, n, part)
				}
			}
		}
	}
	for name, slice := range all {
		if err := into.Delete(onWire(t, slice)); err != nil {
			t.Fatal(name, err)
		}
	}
	if n := tables.Backends.NumObjects(tables.DB.ReadTxn()); n+len(s.endpointSlices.known) > 0 {
		t.Errorf("left: %d rows, %v", n, s.endpointSlices.known)
	}
}

// randomEndpoint draws from so few addresses that some are duplicated.
func randomEndpoint(r *rand.Rand) discoveryv1.Endpoint {
	e := endpoint(fmt.Sprintf("10.1.0.%d", 1+r.IntN(200)), []string{"rs", "rs", "rs", "st", "-", ""}[r.IntN(6)])
	if r.IntN(3) == 0 {
		e.Hostname = new(fmt.Sprintf("host-%d", r.IntN(3)))
	}
	if r.IntN(3) == 0 {
		e.Hints = &discoveryv1.EndpointHints{ForZones: []discoveryv1.ForZone{{Name: fmt.Sprintf("zone-%d", r.IntN(3))}}}
	}
	return e
}

func changeAtRandom(r *rand.Rand, s *discoveryv1.EndpointSlice) {
	n := len(s.Endpoints)
	switch what := r.IntN(20); {
	case what == 0:
		s.Ports[0].Port = new(int32(8080 + r.IntN(2)))
	case what == 1:
		s.Labels[discoveryv1.LabelServiceName] = []string{"shop", "cart"}[r.IntN(2)]
	case what == 2:
		r.Shuffle(n, func(i, j int) { s.Endpoints[i], s.Endpoints[j] = s.Endpoints[j], s.Endpoints[i] })
	case what < 8 && n > 0:
		i := r.IntN(n)
		s.Endpoints = append(s.Endpoints[:i:i], s.Endpoints[i+1:]...)
	case what < 12:
		s.Endpoints = append(s.Endpoints, randomEndpoint(r))
	case n > 0:
		s.Endpoints[r.IntN(n)] = randomEndpoint(r)
	}
}

// An unchanged endpoint is not decoded, so its corrupt bytes go unnoticed.
func TestUnchangedEndpointsAreNotRead(t *testing.T) {
	s, _ := benchSource(t)
	into := s.sliceStore()
	slice := newSlice("a", "shop", endpoint("10.1.0.1", ""), endpoint("10.1.0.2", ""), endpoint("10.1.0.3", ""))
	if err := into.Add(onWire(t, slice)); err != nil {
		t.Fatal(err)
	}
	known := s.endpointSlices.known[types.NamespacedName{Name: "a"}]
	read := func(slice *discoveryv1.EndpointSlice) sliceDiff {
		t.Helper()
		_, news, err := known.read(onWire(t, slice), s.endpointSlices.interner)
		if err != nil {
			t.Fatal(err)
		}
		return news
	}
	if news := read(slice); len(news.updated)+len(news.removed) > 0 {
		t.Errorf("the same slice says %+v", news)
	}
	slice.Endpoints[1] = endpoint("10.1.0.9", "")
	if news := read(slice); len(news.updated) != 1 || news.updated[0].Address.String() != "10.1.0.9" ||
		len(news.removed) != 1 || news.removed[0].Address.String() != "10.1.0.2" {
		t.Errorf("a slice with one new endpoint says %+v", news)
	}
	slice.Endpoints = append(slice.Endpoints[:0:0], slice.Endpoints[0], slice.Endpoints[2])
	if news := read(slice); len(news.updated) != 0 || len(news.removed) != 1 {
		t.Errorf("a slice with one endpoint less says %+v", news)
	}
}

// wireSlice must decode the same values as the API's own types.
func FuzzWireSlice(f *testing.F) {
	e := endpoint("10.1.0.1", "rs")
	e.TargetRef = &corev1.ObjectReference{Kind: "Pod", Namespace: "default", Name: "shop-1"}
	for _, s := range []*discoveryv1.EndpointSlice{newSlice("a", "shop", e, endpoint("10.1.0.2", "")), {}} {
		data, err := s.Marshal()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var ours wireSlice
		var theirs discoveryv1.EndpointSlice
		failed := ours.Unmarshal(data)
		if err := theirs.Unmarshal(data); err != nil {
			return // wireSlice does not decode endpoints, so it rejects less.
		}
		if proto.Unmarshal(data, new(emptypb.Empty)) != nil {
			return // The API's types accept some malformed protobuf.
		}
		if failed != nil {
			t.Fatal(failed)
		}
		if !reflect.DeepEqual(ours.ObjectMeta, theirs.ObjectMeta) || ours.addressType != theirs.AddressType ||
			!reflect.DeepEqual(ours.ports, theirs.Ports) || len(ours.endpoints) != len(theirs.Endpoints) {
			t.Fatalf("got %+v\nwant %+v", ours, theirs)
		}
		for i, data := range ours.endpoints {
			var e discoveryv1.Endpoint
			if err := e.Unmarshal(data); err != nil || !reflect.DeepEqual(e, theirs.Endpoints[i]) {
				t.Fatalf("endpoint %d: got %+v, %v\nwant %+v", i, e, err, theirs.Endpoints[i])
			}
		}
	})
}

func TestSliceWithWeight0HasNoBackends(t *testing.T) {
	s, tables := benchSource(t)
	slice := newSlice("a", "shop", endpoint("10.1.0.1", ""), endpoint("10.1.0.2", ""))

	for _, step := range []struct {
		weight   string
		backends int
	}{{"70", 2}, {"0", 0}, {"0", 0}, {"none", 2}} {
		slice.Annotations = map[string]string{lb.AnnotationWeight: step.weight}
		if err := s.sliceStore().Update(onWire(t, slice)); err != nil {
			t.Fatal(err)
		}

		listed := tables.ListedFrom(tables.DB.ReadTxn(), "east", lb.Name{Name: "shop"})
		if len(listed) != step.backends {
			t.Errorf("with the weight %s, the backends are %v", step.weight, listed)
		}
	}
}
