package http2

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"causeway/internal/dev/testenv"
	"causeway/lb/l7/exchange"
)

// uploader is a client that tracks the windows that the proxy grants it.
type uploader struct {
	*raw
	conn, stream int
	response     []byte
	done         bool
}

// read handles one frame.
func (u *uploader) read() {
	u.until("a frame", func(f http2.Frame) bool {
		switch f := f.(type) {
		case *http2.SettingsFrame:
			if !f.IsAck() {
				u.WriteSettingsAck()
			}
		case *http2.WindowUpdateFrame:
			if f.StreamID == 0 {
				u.conn += int(f.Increment)
			} else {
				u.stream += int(f.Increment)
			}
		case *http2.DataFrame:
			u.response, u.done = append(u.response, f.Data()...), f.StreamEnded()
		case *http2.RSTStreamFrame, *http2.GoAwayFrame:
			u.t.Fatalf("the proxy sent %v", f)
		}
		return true
	})
}

// A client 50 ms away uploads until it may send 8 MiB without waiting. It then uses
// that window while the backend does not read, and the body must arrive intact.
func TestDistantClientsMaySendMore(t *testing.T) {
	testenv.WithoutRace(t, "windows grow only while the backend keeps up")
	const enough, giveUp = 8 << 20, 6 << 20
	for _, protocol := range []string{"HTTP2", "HTTP1"} {
		t.Run(protocol, func(t *testing.T) {
			pause := make(chan chan struct{}, 1)
			backend := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				sum := crc32.NewIEEE()
				for err := error(nil); err == nil; _, err = io.CopyN(sum, r.Body, 64<<10) {
					select {
					case resume := <-pause:
						<-resume
					default:
					}
				}
				fmt.Fprint(w, sum.Sum32())
			}))
			backend.Config.Protocols = new(http.Protocols)
			backend.Config.Protocols.SetHTTP1(true)
			backend.Config.Protocols.SetUnencryptedHTTP2(true)
			backend.Start()
			t.Cleanup(backend.Close)
			p := newProxy(t, nil, backend.Listener.Addr().String())
			p.relayed.Store(protocol == "HTTP1")
			p.address = delayRelay(t, p.address, 25*time.Millisecond)

			u := &uploader{raw: newRaw(p), conn: defaultWindow, stream: defaultWindow}
			u.request(1, false)
			sum := crc32.NewIEEE()
			random := rand.NewChaCha8([32]byte{})
			part := make([]byte, maxFrame)
			sent := 0
			fill := func() {
				for n := 0; min(u.conn, u.stream) > 0; u.conn, u.stream, sent = u.conn-n, u.stream-n, sent+n {
					n = min(u.conn, u.stream, maxFrame)
					random.Read(part[:n])
					sum.Write(part[:n])
					if err := u.WriteData(1, false, part[:n]); err != nil {
						t.Fatal(err)
					}
				}
			}
			for grown := false; min(u.conn, u.stream) < enough; u.read() {
				// The window shrinks again if the backend is slow for a moment.
				grown = grown || uploadTotal.Load() > 0
				// Without growth, this is 100 round trips.
				if (sent > giveUp && !grown) || sent > 20*giveUp {
					t.Fatalf("after %d MiB, the windows are %d and %d", sent>>20, u.stream, u.conn)
				}
				fill()
			}
			resume := make(chan struct{})
			pause <- resume
			fill()
			u.WriteData(1, true, nil)
			u.WritePing(false, [8]byte{})
			u.until("the proxy to buffer the body", func(f http2.Frame) bool {
				return f.Header().Type == http2.FramePing
			})
			close(resume)
			for !u.done {
				u.read()
			}
			if want := fmt.Sprint(sum.Sum32()); string(u.response) != want {
				t.Errorf("the backend's checksum is %s, want %s", u.response, want)
			}
			testenv.Eventually(t, "the release of the window", func() bool { return uploadTotal.Load() == 0 })
		})
	}
}

func TestRequestWindowsStayWithinTheirBudgets(t *testing.T) {
	limits := exchange.DefaultLimits()
	var streams []*stream
	for range 16 {
		c := &client{limits: &limits}
		for range 4 {
			streams = append(streams, &stream{c: c})
		}
	}
	if got := streams[0].upExtra.resize(streams[0].c, 100*time.Microsecond, maxExtraPerStream, 0); got != 0 {
		t.Errorf("the window of a local client grew by %d", got)
	}
	for range 100 {
		for _, s := range streams {
			s.upExtra.resize(s.c, time.Second, 2*maxExtraPerStream, windowUpdateThreshold)
			if s.upExtra.size > maxExtraPerStream || s.c.uploadWindow > maxExtraPerClient ||
				uploadTotal.Load() > maxUploadTotal {
				t.Fatalf("a stream holds %d, its client %d, and all %d",
					s.upExtra.size, s.c.uploadWindow, uploadTotal.Load())
			}
		}
	}
	for i, s := range streams {
		if s.upExtra.size < 1<<20 {
			t.Errorf("stream %d has only %d", i, s.upExtra.size)
		}
		s.upExtra.release(s.c)
	}
	if left := uploadTotal.Load(); left != 0 {
		t.Errorf("%d bytes are not released", left)
	}
}

func TestRequestBodyKeepsItsOrderAcrossTheBacklog(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	want := make([]byte, 4<<20)
	rand.NewChaCha8([32]byte{}).Read(want)
	var body requestBody
	body.init()
	var got []byte
	for rest := want; len(got) < len(want); {
		for range random.IntN(8) {
			n := min(len(rest), random.IntN(maxFrame+1))
			body.add(rest[:n], defaultWindow)
			rest = rest[n:]
		}
		part := body.unsent()
		if (len(part) == 0 && body.backlog != nil) || len(body.buf) > defaultWindow {
			t.Fatalf("the buffer has %d bytes, of which %d are unsent", len(body.buf), len(part))
		}
		part = part[:min(len(part), random.IntN(2*defaultWindow))]
		got = append(got, part...)
		body.advance(len(part))
	}
	if !bytes.Equal(got, want) || body.replayable {
		t.Errorf("equal: %v, replayable: %v", bytes.Equal(got, want), body.replayable)
	}
}
