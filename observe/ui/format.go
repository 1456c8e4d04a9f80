package ui

import (
	"cmp"
	"fmt"
	"html/template"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"causeway/internal/phrase"
	"causeway/internal/shell"
	"causeway/observe/flow"
	"causeway/observe/overview"
)

var templateFuncs = template.FuncMap{
	"ago":    ago,
	"clip":   clip,
	"id":     elementID,
	"join":   strings.Join,
	"link":   link,
	"plural": plural[int],
	"clock":  func(t time.Time) string { return t.Local().Format("15:04:05.000") },
	"time":   timeOfDay,
	"age":    func(t time.Time) string { return period(max(time.Since(t), 0)) },
	"add":    func(a, b int) int { return a + b },
}

// clusterColors is the number of classes c0, c1, … in the style sheet.
const clusterColors = 6

// clusterTag is a cluster's name with its color class.
type clusterTag struct{ Name, Color string }

func (m *mesh) tag(cluster string) clusterTag {
	if i := slices.IndexFunc(m.clusters, func(c overview.Cluster) bool { return c.Name == cluster }); i >= 0 {
		return clusterTag{cluster, "c" + strconv.Itoa(i%clusterColors)}
	}
	return clusterTag{Name: cluster}
}

func (m *mesh) tags(clusters []string) (tags []clusterTag) {
	for _, name := range clusters {
		tags = append(tags, m.tag(name))
	}
	return tags
}

// number has two or three significant digits.
func number(x float64) string {
	switch {
	case x >= 999_500:
		return number(x/1e6) + "M"
	case x >= 999.5:
		return number(x/1e3) + "k"
	case x >= 9.95 || x == 0:
		return strconv.FormatFloat(x, 'f', 0, 64)
	case x >= 0.095:
		return strconv.FormatFloat(x, 'f', 1, 64)
	}
	return strconv.FormatFloat(math.Max(x, 0.01), 'f', 2, 64)
}

func size(bytes float64) string {
	units := []string{"B", "kB", "MB", "GB", "TB"}
	for len(units) > 1 && bytes >= 999.5 {
		bytes = bytes / 1000
		units = units[1:]
	}
	if units[0] == "B" {
		bytes = math.Ceil(bytes)
		return strconv.Itoa(int(bytes)) + " B"
	}
	return number(bytes) + " " + units[0]
}

func latency(d time.Duration) string {
	if d >= time.Second {
		return number(d.Seconds()) + " s"
	}
	return number(d.Seconds()*1000) + " ms"
}

func ago(t time.Time) string {
	switch d := time.Since(t); {
	case d < 2*time.Second:
		return "just now"
	case d < 2*time.Minute:
		return fmt.Sprintf("%.0f s ago", d.Seconds())
	case d < 2*time.Hour:
		return fmt.Sprintf("%.0f min ago", d.Minutes())
	default:
		return fmt.Sprintf("%.0f h ago", d.Hours())
	}
}

func timeOfDay(t time.Time) string { return t.Local().Format(time.TimeOnly) }

// period rounds a duration to one unit.
func period(d time.Duration) string {
	switch {
	case d < 55*time.Second:
		return fmt.Sprintf("%.0f s", d.Seconds())
	case d < 2*time.Hour:
		return fmt.Sprintf("%.0f min", d.Minutes())
	case d < 48*time.Hour:
		return fmt.Sprintf("%.0f h", d.Hours())
	}
	return fmt.Sprintf("%d days", d/(24*time.Hour))
}

// matches reports whether a name contains a search text, in any case.
func matches(name, search string) bool {
	return strings.Contains(strings.ToLower(name), strings.ToLower(search))
}

func plural[N int | uint64](n N, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}

// clip shortens text for SVG, which cannot do so itself.
func clip(limit int, text string) string {
	if runes := []rune(text); len(runes) > limit {
		return string(runes[:limit-1]) + "…"
	}
	return text
}

// some lists the first few names.
func some(names []string) string {
	return phrase.Some(names, 5)
}

// shellLine quotes words, because users paste commands that contain names.
func shellLine(words []string) string {
	words = slices.Clone(words)
	for i, word := range words {
		words[i] = shell.Quote(word)
	}
	return strings.Join(words, " ")
}

// rates is a tally as text. Fields that do not apply are empty.
type rates struct {
	// Main is the most telling of the request, connection, byte and drop rates.
	Main                                       string
	Requests, Connections, Bytes, Errors, Mean string
	// Errors is the percentage of connections and requests that failed,
	// and ErrorKind the word that follows it.
	ErrorKind, Drops string
	// Tone is that of the whole, and ErrorTone that of Errors.
	Tone, ErrorTone tone
}

// errorKind names a tally's failures in one word.
func errorKind(t flow.Tally) string {
	failed := t.Failures.Total()
	if t.Errors == failed {
		return "errors"
	}
	for kind, n := range t.Failures.All() {
		if n == failed {
			return failureLabels[kind].text
		}
	}
	return "failed"
}

func ratesOf(t flow.Tally, window time.Duration) (r rates) {
	perSecond := func(n uint64) float64 { return float64(n) / max(window, time.Second).Seconds() }
	if bytes := t.Bytes + t.ReplyBytes; bytes > 0 {
		r.Bytes = size(perSecond(bytes)) + "/s"
		r.Main = r.Bytes
	}
	if t.Connections > 0 {
		r.Connections = number(perSecond(t.Connections))
		r.Main = r.Connections + " conn/s"
	}
	if t.Requests > 0 {
		r.Requests, r.Mean = number(perSecond(t.Requests)), latency(t.Latency/time.Duration(t.Requests))
		r.Main = r.Requests + " req/s"
	}
	if failed := t.Failures.Total(); failed > 0 {
		r.Errors = number(100*float64(failed)/float64(t.Attempts())) + "%"
		r.ErrorKind = errorKind(t)
		r.ErrorTone = warn
		if severity(t) == manyFailures {
			r.ErrorTone = bad
		}
		r.Tone = r.ErrorTone
	}
	if t.Drops > 0 {
		r.Drops = dropsText(t)
		r.Tone = bad
	}
	return r
}

// dropsText counts the connections and requests that drops have failed, as the rest of a page
// does: a client repeats a denied SYN several times. Only where none has failed does each drop count.
func dropsText(t flow.Tally) string {
	verb := " dropped"
	if t.Denials == t.Drops {
		verb = " denied"
	}

	failed := t.Failures.Denied + t.Failures.Dropped
	return strconv.FormatUint(cmp.Or(failed, t.Drops), 10) + verb
}
