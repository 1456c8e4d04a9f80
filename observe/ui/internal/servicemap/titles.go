package servicemap

import (
	"cmp"
	"strings"
)

const (
	// maxTitle is the number of characters beyond which a title loses its middle.
	maxTitle = 32
	// maxName is the length of the longest DNS name.
	maxName = 253
	// cardMargins is the width of a card without its title, and toggleWidth that of
	// the button that expands it.
	cardMargins = 48
	toggleWidth = 24
	// The narrowest cards have room for their subtitles.
	minCardWidth    = 140
	minGatewayWidth = 160
)

// setTitles shortens long names, but not those that would then look the same.
func (m *Map) setTitles() {
	names := map[string]map[string]bool{}
	for _, c := range m.Cards {
		short := Shorten(c.name(), maxTitle)
		if names[short] == nil {
			names[short] = map[string]bool{}
		}
		names[short][c.name()] = true
	}
	for _, c := range m.Cards {
		c.Title = Shorten(c.name(), maxTitle)
		if len(names[c.Title]) > 1 {
			c.Title = Shorten(c.name(), maxName)
		}
	}
}

func (c *Card) name() string {
	switch {
	case c.Host == Unnamed:
		return "unnamed hosts"
	case c.Kind != "" && c.Namespace != "":
		return c.Namespace + "/" + c.Workload
	}
	return cmp.Or(c.Host, c.Workload, c.Namespace, "external hosts")
}

// Shorten keeps both ends of a name, because that is where names differ most.
func Shorten(name string, limit int) string {
	runes := []rune(name)
	if len(runes) <= limit {
		return name
	}
	return string(runes[:limit/2]) + "…" + string(runes[len(runes)-(limit-1)/2:])
}

// textWidth estimates the width of a title in the widest of the usual fonts.
func textWidth(text string) int {
	tenths := 0
	for _, r := range text {
		switch {
		case strings.ContainsRune("fijlrt-./ ", r):
			tenths += 55
		case strings.ContainsRune("mwMW", r) || r > 0x7f:
			tenths += 130
		default:
			tenths += 90
		}
	}
	return tenths / 10
}

// width has room for the card's title, and for that of a frame around it alone.
func (c *Card) width() int {
	width := max(cardMargins+textWidth(c.Title), textWidth(Shorten(c.frame(), maxName))+toggleWidth)
	switch {
	case c.Workload == "":
		return max(width, minCardWidth-8) + toggleWidth
	case c.Kind != "":
		return max(width, minGatewayWidth)
	}
	return max(width, minCardWidth)
}
