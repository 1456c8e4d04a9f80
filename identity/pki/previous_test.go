package pki

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func TestPreviousCertificateOutlastsAWrongClock(t *testing.T) {
	a := newTestAuthority(t)
	ahead := start.Add(70 * 24 * time.Hour)
	for _, names := range [][2]string{{"agent.crt", "agent.key"}, {"node.pem", "node.pem"}} {
		dir := t.TempDir()
		f := files{filepath.Join(dir, names[0]), filepath.Join(dir, names[1])}
		renew := func(user string, now time.Time) {
			p := must(a.Issue(Request{User: user}, now))(t)
			err := KeepPrevious(f.cert, f.key, now)
			if err == nil && f.cert == f.key {
				err = os.WriteFile(f.key, slices.Concat(p.Cert, p.Key), 0o600)
			} else if err == nil {
				err = WriteFiles(f.cert, f.key, p)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		usable := func(now time.Time) bool {
			must(RestorePrevious(f.cert, f.key, now))(t)
			p := must(f.read())(t)
			return keyMatches(p) && f.private() && ValidAt(must(ParseCert(p.Cert))(t), now)
		}
		renew("x", start)
		renew("x", ahead)
		renew("x", ahead.Add(time.Minute))
		if !Due(must(ParseCert(must(f.read())(t).Cert))(t), start) {
			t.Error("a certificate that is not valid yet is not due")
		}
		if !usable(start) || !usable(ahead.Add(30*24*time.Hour)) || !usable(start) {
			t.Errorf("%s: a change of the clock has lost a certificate", names[0])
		}
		renew("y", ahead)
		if usable(start) {
			t.Errorf("%s: another user's certificate was restored", names[0])
		}
	}
}
