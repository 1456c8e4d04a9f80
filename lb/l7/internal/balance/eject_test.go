package balance

import (
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"causeway/lb"
)

func TestDeniedClientEjectsNobody(t *testing.T) {
	for _, c := range []struct {
		err                   error
		servesOthers, ejected bool
	}{
		{os.ErrDeadlineExceeded, true, false},
		{os.ErrDeadlineExceeded, false, true},
		{syscall.ECONNREFUSED, true, true},
	} {
		b := newBench(func(o *lb.L7Options) {
			o.OutlierFailures = 1
			o.EjectFor = time.Minute
			o.MaxEjected = 50
		}).fill(2, "east")
		e := b.port().Endpoints()[0]
		e.Begin()
		_, err := e.Connect(func() (net.Conn, error) {
			if c.servesOthers {
				e.Begin()
				e.End(Success)
			}
			return nil, c.err
		})
		e.End(OutcomeOf(err))
		if e.Health().Ejected != c.ejected {
			t.Errorf("%+v: %+v", c, e.Health())
		}
	}
}
