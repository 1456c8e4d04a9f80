package main

import (
	"testing"
	"time"

	"causeway/cmd/clustermesh/internal/render"
)

func TestDuration(t *testing.T) {
	for d, want := range map[time.Duration]string{
		0:                                    "0s",
		40 * time.Millisecond:                "0s",
		1540 * time.Millisecond:              "1.5s",
		20 * time.Second:                     "20s",
		time.Minute - 20*time.Millisecond:    "1m",
		time.Minute:                          "1m",
		70 * time.Second:                     "1m10s",
		90 * time.Second:                     "1m30s",
		10*time.Minute + 20*time.Second:      "10m20s",
		time.Hour:                            "1h0m",
		25*time.Hour + 5*time.Second:         "25h0m5s",
		71*time.Hour + 59*time.Minute:        "2d",
		-(70*time.Second + time.Millisecond): "-1m10s",
	} {
		if got := render.Duration(d); got != want {
			t.Errorf("%d ns: got %s, want %s", d, got, want)
		}
	}
}
