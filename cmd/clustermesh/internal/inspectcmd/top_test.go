package inspectcmd

import (
	"context"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/observe/overview"
)

func drawTop(s *topScreen, views []overview.View, width, height int) string {
	return s.draw(&render.Printer{Now: time.Now(), Colour: width > 100}, views, width, height)
}

func TestTopFitsTheTerminal(t *testing.T) {
	for _, size := range [][2]int{{80, 24}, {200, 60}, {40, 10}} {
		text := drawTop(&topScreen{}, clitest.TopViews(), size[0], size[1])
		lines := splitLines(text)
		for _, line := range lines {
			plainText := line
			for _, color := range []string{render.Bold, render.Red, render.Green, render.Plain, "\x1b[7m"} {
				plainText = strings.ReplaceAll(plainText, color, "")
			}
			if utf8.RuneCountInString(plainText) > size[0] {
				t.Errorf("%d columns: too long: %q", size[0], line)
			}
		}
		if size[0] > 40 && len(lines) > size[1] {
			t.Errorf("%v: %d lines", size, len(lines))
		}
		for _, want := range []string{"3 clusters, 9 nodes", "3/3", "-name-40"} {
			if !strings.Contains(text, want) {
				t.Errorf("%v: %q is missing in\n%s", size, want, text)
			}
		}
	}
}

func TestTopShowsProblems(t *testing.T) {
	views := clitest.TopViews()
	views[0].Status.Peers[0].Out = api.Path{Known: true}
	views[0].Status.AddProblems(api.Problem{ID: problem.Peer, Message: "peer west is not connected: port 7957 is closed"})
	views[1].Status.Stores[0].MembersAway = 1
	text := drawTop(&topScreen{}, views, 0, 0)
	for _, want := range []string{"2 problems", "broken !", "2/3 !", "! east: peer west is not connected: port 7957 is closed", `! port 80 is named "http" in east and has no name in west`} {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing in\n%s", want, text)
		}
	}
}

// Without the context, the command would ask the current one, which may be the lost cluster.
func TestTopSuggestsTheReportingContext(t *testing.T) {
	views := clitest.TopViews()
	views[0].Flags = []string{"--context", "first"}
	views[1].Flags = []string{"--context", "second"}
	views[1].Status.AddProblems(api.Problem{ID: problem.Gossip, Message: "a node is down"})
	if text := drawTop(&topScreen{}, views, 0, 0); !strings.Contains(text, "Next: clustermesh members --context second\n") {
		t.Errorf("got\n%s", text)
	}
}

func TestTopKeys(t *testing.T) {
	s := &topScreen{}
	views := clitest.TopViews()
	press := func(keys ...string) string {
		text := drawTop(s, views, 80, 24)
		for _, k := range keys {
			s.key(k)
			text = drawTop(s, views, 80, 24)
		}
		return text
	}
	press()
	if text := press("s", "\x1b[B", "j", "\r"); !strings.HasPrefix(text, "shop/service-with-a-long-name-02\n") || !strings.Contains(text, "10.1.0.2") {
		t.Errorf("the third service by name:\n%s", text)
	}
	if text := press("\x1b", "/", "name-3", "7", "\r"); !strings.Contains(text, "name-37") || strings.Contains(text, "name-36") {
		t.Errorf("filtered:\n%s", text)
	}
	press("\x1b[6~", "\x1b[6~", "k")
	if s.selected != 0 {
		t.Errorf("row %d is selected, but there is only one", s.selected)
	}
	press("q")
	if !s.left {
		t.Error("q does not quit")
	}
}

type slowRelay struct{ net.Conn }

func (slowRelay) PollDelay() time.Duration { return time.Minute }

func TestTopThroughTheRelay(t *testing.T) {
	socket := clitest.ServeAgent(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if v := clitest.TopViews()[0]; r.URL.Path == api.PathStatus {
			api.Answer(w, v.Status, nil)
		} else {
			api.Answer(w, overview.Summarize(v.Services, r.URL.Query().Get("detail")), nil)
		}
	}))
	ask := sources{{client: api.NewDialingClient("east", func(context.Context) (net.Conn, error) {
		conn, err := net.Dial("unix", socket)
		return slowRelay{conn}, err
	})}}
	defer ask.close()
	screen := &topScreen{open: "shop/service-with-a-long-name-02"}
	for detail, want := range map[string]string{"": "loading", screen.open: "10.1.0.2"} {
		if text := drawTop(screen, []overview.View{ask[0].view(t.Context(), detail)}, 80, 24); !strings.Contains(text, want) {
			t.Errorf("%q is missing in\n%s", want, text)
		}
	}
	if got := ask.delay(time.Second); got != time.Minute {
		t.Errorf("next refresh in %s, want the relay's delay", got)
	}
}
