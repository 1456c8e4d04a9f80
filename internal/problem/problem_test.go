package problem

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/helmvalues"
)

func TestRemedyFollowsAHandoverToHelm(t *testing.T) {
	detected := filepath.Join(t.TempDir(), "detected.yaml")
	t.Setenv(helmvalues.DetectedEnv, detected)
	p := New(MapFull, "a map is full").Fix("remove pods, or ").WithUpgrade(helmvalues.Run("max-backends", "N"), " soon")

	if got := p.Message(); got != "a map is full: remove pods, or run clustermesh upgrade --max-backends N soon" {
		t.Errorf("with the CLI: %s", got)
	}
	if err := os.WriteFile(detected, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if got := p.Message(); got != "a map is full: remove pods, or set the Helm value limits.backends=N soon" {
		t.Errorf("with Helm: %s", got)
	}
}

func TestFailureBeginsWithItsFirstAttempt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var f Failure
		describe := func(err error) Problem { return New(Listen, "%v", err) }

		began := time.Now()
		f.Set(errors.New("first"))
		time.Sleep(time.Hour)
		f.Set(errors.New("second"))
		if got := f.Report(describe); len(got) != 1 || got[0].Detail != "second" || !got[0].Since.Equal(began) {
			t.Errorf("after two failures: %#v", got)
		}

		f.Set(nil)
		if got := f.Report(describe); got != nil {
			t.Errorf("after a success: %q", got)
		}

		f.Set(errors.New("third"))
		if got := f.Report(describe); !got[0].Since.Equal(time.Now()) {
			t.Errorf("a new failure began at %v", got[0].Since)
		}
	})
}

func TestLatestDatesEachSubject(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var l Latest
		began := time.Now()
		l.Set(New(Gateway, "1 port is taken").About(Object, "old"), New(Gateway, "gone").About(Object, "gone"))
		time.Sleep(time.Hour)
		l.Set(New(Gateway, "new").About(Object, "new"), New(Gateway, "2 ports are taken").About(Object, "old"))

		got := l.Problems()
		if len(got) != 2 || !got[0].Since.Equal(time.Now()) || !got[1].Since.Equal(began) {
			t.Errorf("got %#v", got)
		}
	})
}
