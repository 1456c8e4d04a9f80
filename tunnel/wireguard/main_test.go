package wireguard

import (
	"os"
	"testing"
)

func TestMain(m *testing.M) {
	endIfAsked()
	serveIfAsked()
	os.Exit(m.Run())
}

// must reports an error without ending the goroutine, which is not the test's.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}
