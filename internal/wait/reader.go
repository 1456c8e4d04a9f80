package wait

import (
	"errors"
	"net"
	"os"
	"time"
)

// LateReader reads once more after a missed deadline. If it is the reader that has
// stalled, and not the sender, the data is waiting in the socket.
type LateReader struct{ net.Conn }

func (r LateReader) Read(b []byte) (int, error) {
	n, err := r.Conn.Read(b)
	if errors.Is(err, os.ErrDeadlineExceeded) && r.SetReadDeadline(time.Now().Add(250*time.Millisecond)) == nil {
		return r.Conn.Read(b)
	}
	return n, err
}
