//go:build linux

package tcpreset

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestStalled(t *testing.T) {
	const long = 11_000 // ms
	for name, c := range map[string]struct {
		info unix.TCPInfo
		want bool
	}{
		"silent":                   {unix.TCPInfo{State: unix.BPF_TCP_ESTABLISHED, Last_ack_recv: long, Last_data_recv: long}, true},
		"acknowledging":            {unix.TCPInfo{State: unix.BPF_TCP_ESTABLISHED, Last_ack_recv: 5, Last_data_recv: long}, false},
		"sending":                  {unix.TCPInfo{State: unix.BPF_TCP_ESTABLISHED, Last_ack_recv: long, Last_data_recv: 5}, false},
		"waiting after its FIN":    {unix.TCPInfo{State: unix.BPF_TCP_FIN_WAIT2, Last_ack_recv: long, Last_data_recv: long}, true},
		"first SYN":                {unix.TCPInfo{State: unix.BPF_TCP_SYN_SENT, Last_ack_recv: long, Last_data_recv: long}, false},
		"unanswered SYN":           {unix.TCPInfo{State: unix.BPF_TCP_SYN_SENT, Retransmits: 1}, true},
		"reading a whole response": {unix.TCPInfo{State: unix.BPF_TCP_CLOSE_WAIT, Last_ack_recv: long, Last_data_recv: long}, false},
		"writing after peer's FIN": {unix.TCPInfo{State: unix.BPF_TCP_CLOSE_WAIT, Last_ack_recv: long, Last_data_recv: long, Unacked: 1}, true},
		"already reset":            {unix.TCPInfo{State: unix.BPF_TCP_CLOSE, Last_ack_recv: long, Last_data_recv: long}, false},
	} {
		if got := Stalled(&c.info, 10*time.Second); got != c.want {
			t.Errorf("%s: stalled is %t, want %t", name, got, c.want)
		}
	}
}
