package share

import (
	"io"
	"net"
	"net/netip"
	"testing"
	"time"
)

func address(n byte) netip.Addr { return netip.AddrFrom4([4]byte{127, 0, 0, n}) }

func fill(p *Pool[int], client byte, limit int) (slots []*Slot[int]) {
	for i := range limit {
		if s := (&Slot[int]{Value: i}); p.TryTake(s, address(client), New) {
			slots = append(slots, s)
		}
	}
	return slots
}

func TestEachClientLeavesRoom(t *testing.T) {
	p := &Pool[int]{Capacity: 1000}
	first := fill(p, 1, 1000)
	second := fill(p, 2, 1000)
	if want := (Usage{Used: 960, Capacity: 1000, Heaviest: address(1), HeaviestUsed: 800}); p.Usage() != want {
		t.Errorf("got %+v, want %+v", p.Usage(), want)
	}
	for _, s := range append(first, second...) {
		if !p.Release(s) || p.Release(s) {
			t.Fatal("a slot was not released exactly once")
		}
	}
	if p.used+len(p.clients)+len(p.heavy) != 0 {
		t.Errorf("an empty pool has state: %+v", p)
	}
}

func TestEviction(t *testing.T) {
	p := &Pool[int]{Capacity: 100, Light: 5, Evict: func(i int) bool { return i != 0 }}
	light := fill(p, 1, 5)
	heavy := fill(p, 2, 100)
	for _, s := range append(light, heavy[:5]...) {
		p.SetEvictable(s, true)
	}
	p.SetEvictable(heavy[1], true)
	p.SetEvictable(heavy[3], false)
	for client := range byte(5) {
		fill(p, 3+client, 100)
	}
	for _, want := range []*Slot[int]{heavy[2], heavy[4], heavy[1], nil} {
		if got, ok := p.Take(new(Slot[int]), address(9), New); got != want || ok != (want != nil) {
			t.Errorf("evicted %v, want %v", got, want)
		}
	}
	if u := p.Usage(); u.Used != 100 || u.Lost != 4 {
		t.Errorf("got %+v", u)
	}
}

func TestListener(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for limited := Listener(l, 5); ; {
			c, err := limited.Accept()
			if err != nil {
				return
			}
			defer c.Close()
			io.WriteString(c, "x")
		}
	}()
	for i, client := range []byte{1, 1, 1, 1, 1, 2} {
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: address(client).AsSlice()}}
		c, err := d.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		c.SetDeadline(time.Now().Add(time.Minute))
		if _, err := c.Read(make([]byte, 1)); (err == io.EOF) != (i == 4) {
			t.Errorf("connection %d: %v", i, err)
		}
	}
}
