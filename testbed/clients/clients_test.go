package main

import (
	"cmp"
	"os"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
)

func TestMain(m *testing.M) {
	if role(os.Args) { // the test binary is also the programs that its tests start
		return
	}
	os.Exit(m.Run())
}

// here lists the programs that every test machine has. go-h2 is the only HTTP/2
// client, because each program adds start-up time.
var here = []string{"go", "go-h2", "curl", "grpc-go", "none"}

// TestClients tries a part of the table. All of it: go tool task test:clients
func TestClients(t *testing.T) {
	testenv.Default(t)
	o := options{ways: []way{direct, {"proxy", os.Args[0]}}}
	for _, l := range lines() {
		if !l.always || !slices.Contains(here, l.client) || !slices.Contains(here, l.serverKind()) {
			continue
		}
		t.Run(l.String(), func(t *testing.T) {
			if l.client == "curl" {
				testenv.Tools(t, "curl")
			}
			t.Parallel()
			if verdict, details := l.verdict(l.all(t.Context(), o)); verdict != "equal" && verdict != "explained" {
				t.Errorf("%s\n%s", verdict, strings.Join(details, "\n"))
			}
		})
	}
}

// TestTable finds rows that cannot run, or whose explanation is empty.
func TestTable(t *testing.T) {
	for _, l := range lines() {
		if _, ok := clients[l.client]; !ok {
			t.Errorf("%s: there is no such client", l)
		}
		if _, ok := servers[l.serverKind()]; !ok {
			t.Errorf("%s: there is no such server", l)
		}
		if l.differs != nil && len(l.differs.seen) == 0 {
			t.Errorf("%s: it doesn't say what differs", l)
		}
	}
}

// TestDocumentation checks that the documentation lists exactly the explained rows.
func TestDocumentation(t *testing.T) {
	page, err := os.ReadFile("../../docs/use/l7.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "## What differs through the proxy\n")
	section, _, _ = strings.Cut(section, "\n## ")
	var got, want []string
	for line := range strings.Lines(section) {
		line = strings.TrimSpace(line)
		if strings.HasPrefix(line, "| ") && !strings.HasPrefix(line, "| case ") {
			got = append(got, line)
		}
	}
	for _, r := range table {
		if d := r.differs; d != nil && d.direct != "" {
			if line := "| " + cmp.Or(d.what, r.name) + " | " + d.direct + " | " + d.proxied + " |"; !slices.Contains(want, line) {
				want = append(want, line)
			}
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("docs/use/l7.md has\n%s\nand the table explains\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// TestDifferences checks that unexplained differences and stale explanations are
// both reported.
func TestDifferences(t *testing.T) {
	explained := &differs{seen: map[string][2]string{"field *": {"", "*"}, "status": {"200", "50"}}}
	for _, tc := range []struct {
		name            string
		differs         *differs
		direct, proxied seen
		want            string
	}{
		{"the same", nil, seen{"status": "200"}, seen{"status": "200"}, "equal"},
		{"another status", nil, seen{"status": "200"}, seen{"status": "502"}, "DIFFERENT"},
		{"a field more", nil, seen{"status": "200"}, seen{"status": "200", "field A": "b"}, "DIFFERENT"},
		{"a field less", nil, seen{"status": "200", "field A": "b"}, seen{"status": "200"}, "DIFFERENT"},
		{"explained", explained, seen{"status": "200"}, seen{"status": "502", "field A": "b"}, "explained"},
		{"not as explained", explained, seen{"status": "200"}, seen{"status": "404"}, "DIFFERENT"},
		{"more than is explained", explained, seen{"status": "200"}, seen{"status": "502", "body": "x"}, "DIFFERENT"},
		{"mended", explained, seen{"status": "200"}, seen{"status": "200"}, "DIFFERENT"},
	} {
		l := line{row: &row{differs: tc.differs}}
		if got, details := l.verdict([]outcome{{seen: tc.direct}, {seen: tc.proxied}}); got != tc.want {
			t.Errorf("%s: %s %q, want %s", tc.name, got, details, tc.want)
		}
	}
}

func TestOnlyDirectFailuresAreInconclusive(t *testing.T) {
	well := outcome{seen: seen{"status": "413"}}
	broken := outcome{seen: seen{"error": "cut"}}
	for _, tc := range []struct {
		row             row
		direct, proxied outcome
		again           bool
	}{{row{}, broken, well, true}, {row{}, well, broken, false}, {row{}, broken, broken, false}, {row{differs: &differs{}}, broken, well, false}} {
		if got := (line{row: &tc.row}).directRunBroke([]outcome{tc.direct, tc.proxied}); got != tc.again {
			t.Errorf("%+v: %v", tc, got)
		}
	}
}

func TestWrongResultIsNotRetried(t *testing.T) {
	direct := outcome{rate: 1000, seen: map[string]string{"status": "200"}}
	for status, want := range map[string]bool{"200": true, "502": false} {
		slow := outcome{rate: 1, seen: map[string]string{"status": status}}
		if got := (line{row: &row{}}).inconclusive([]outcome{direct, slow}); got != want {
			t.Errorf("a slow response with status %s: retried is %t, want %t", status, got, want)
		}
	}
}
