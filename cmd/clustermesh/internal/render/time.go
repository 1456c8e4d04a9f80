package render

import (
	"fmt"
	"strings"
	"time"
)

// millis returns milliseconds in the unit that suits them.
func Millis(ms float64) string {
	if ms < 1000 {
		return fmt.Sprintf("%.1f ms", ms)
	}
	return fmt.Sprintf("%.1f s", ms/1000)
}

// minute is a time as people in several zones write it to each other.
func Timestamp(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 MST") }

// duration writes a time to a precision that a person cares for: "1.5s",
// "1m30s", "1h0m", "3d".
func Duration(d time.Duration) string {
	if d >= 48*time.Hour {
		return fmt.Sprintf("%dd", int(d.Hours()/24))
	}
	if d = d.Round(100 * time.Millisecond); d < time.Minute {
		return d.String()
	}
	d = d.Round(time.Second)
	if d%time.Minute == 0 {
		return strings.TrimSuffix(d.String(), "0s")
	}
	return d.String()
}

// age returns how long ago t was, to a precision that a person cares for.
func (p *Printer) Age(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return Duration(max(p.Now.Sub(t), 0)) // Another clock may be ahead of this one.
}

// until returns how far off t is, before or behind.
func (p *Printer) Until(t time.Time) string {
	switch d := t.Sub(p.Now); {
	case t.IsZero():
		return "never"
	case d < 0:
		return Duration(-d) + " ago"
	default:
		return "in " + Duration(d)
	}
}
