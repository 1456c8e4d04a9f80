package clustermesh

import (
	"regexp"

	"causeway/lb"
)

// servicesNamedBy06 returns leadership.Services for a leader of 0.6.0, which stores only sentences.
func servicesNamedBy06(sentences []string) []string {
	subject := regexp.MustCompile(`Service(Import)? (\S+/\S+)`)
	services := make([]string, len(sentences))
	for i, sentence := range sentences {
		switch m := subject.FindStringSubmatch(sentence); {
		case m == nil:
		case m[1] != "":
			services[i] = lb.DerivedName(lb.ParseName(m[2])).String()
		default:
			services[i] = m[2]
		}
	}
	return services
}
