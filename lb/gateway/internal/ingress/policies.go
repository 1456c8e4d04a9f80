package ingress

import "causeway/lb/routing"

// IsChallenge reports whether a rule serves only ACME's HTTP-01 challenges.
func IsChallenge(rule routing.Rule) bool {
	return len(rule.Matches) > 0 && challenge.MatchString(rule.Matches[0].Path)
}
