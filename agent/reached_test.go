package agent

import (
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"time"
)

func TestReachedSurvivesARestart(t *testing.T) {
	part := datapathPart{cfg: Config{StateDir: t.TempDir()}, log: slog.New(slog.DiscardHandler)}
	recent := netip.MustParseAddr("10.247.9.4")
	old := netip.MustParseAddr("10.247.9.5")
	part.newReached().Save(map[netip.Addr]time.Time{recent: time.Now(), old: time.Now().AddDate(0, -1, 0)})

	got := part.newReached().Within([]netip.Prefix{netip.MustParsePrefix("10.247.9.4/31")})
	if !slices.Equal(got, []netip.Addr{recent}) {
		t.Errorf("the next agent knows of %v, want %s", got, recent)
	}
}
