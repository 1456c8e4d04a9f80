package compress

import (
	"math/rand/v2"
	"runtime"
	"testing"
)

func TestNegotiate(t *testing.T) {
	for accept, want := range map[string]string{
		"":                           "",
		"br, deflate":                "",
		"gzip, deflate, br, zstd":    "zstd",
		"GZip":                       "gzip",
		"x-gzip":                     "gzip",
		"zstd;q=0.5, gzip ; Q=0.6":   "gzip",
		"*":                          "zstd",
		"zstd;q=0, *":                "gzip",
		"*;q=0, gzip;q=0.001":        "gzip",
		"gzip;q=0.000":               "",
		"gzip;q=0.5, identity":       "",
		"gzip, identity":             "gzip",
		"gzip;q=2, zstd;q=NaN, *;q=": "",
	} {
		if got := Negotiate([]string{"br", "zstd", "gzip"}, accept); got != want {
			t.Errorf("%q: got %q, want %q", accept, got, want)
		}
	}
}

func TestTypes(t *testing.T) {
	for _, test := range []struct {
		types       []string
		contentType string
		want        bool
	}{
		{nil, "Text/HTML; charset=utf-8", true},
		{nil, "application/problem+json", true},
		{nil, "image/svg+xml", true},
		{nil, "image/png", false},
		{nil, "", false},
		{[]string{"image/*"}, "image/bmp", true},
		{[]string{"image/*"}, "application/problem+json", false},
		{[]string{"text/css"}, "text/csv", false},
		{[]string{"*/*"}, "application/octet-stream", true},
		{[]string{"text/*"}, "text/event-stream", false},
		{[]string{"application/*"}, "application/grpc+json", false},
	} {
		if got := selects(test.types, test.contentType); got != test.want {
			t.Errorf("%q among %q: got %v", test.contentType, test.types, got)
		}
	}
}

func TestEncodersAreLimited(t *testing.T) {
	var all []*Encoder
	for range maxEncoders {
		all = append(all, New("gzip"))
	}
	if New("zstd") != nil {
		t.Error("got an encoder beyond the limit")
	}
	all[0].Release()
	all[0] = New("zstd")
	if all[0] == nil {
		t.Fatal("got no encoder after one was released")
	}
	for _, e := range all {
		e.Release()
	}
}

// The documented limit on memory depends on this.
func TestEncoderMemory(t *testing.T) {
	const limit = 5 << 18
	piece := make([]byte, 72<<10)
	random := rand.NewChaCha8([32]byte{})
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // empties the pools
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	for encoding := range pools {
		before := heap()
		e := New(encoding)
		for round := range 16 {
			random.Read(piece)
			for i := range piece {
				piece[i] >>= round % 8
			}
			e.Encode(piece, false)
		}
		if size := heap() - before; size > limit {
			t.Errorf("%s takes %d bytes, and the limit is %d", encoding, size, limit)
		} else {
			t.Logf("%s takes %d bytes", encoding, size)
		}
		e.Release()
	}
	runtime.KeepAlive(piece)
}
