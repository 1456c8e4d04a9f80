package clitest

const (
	TokenSecret       = "cm1.c2VjcmV0c2VjcmV0c2VjcmV0"
	FullTokenResponse = `{"token":"` + TokenSecret + `","id":"5f0c9a17","expires":"2025-06-01T12:15:00Z","cluster":"west","endpoints":["172.29.2.11:7958"]}`
)

// ConnectOK is the event stream of a successful connect.
const ConnectOK = `{"stage":"preflight","peer":"west","check":{"name":"TCP","from":"east","to":"west","target":"172.29.2.11:7958/tcp","outcome":"ok","tookMs":1.21},"atMs":12}
{"stage":"preflight","peer":"west","check":{"name":"gossip UDP","from":"west","to":"east","outcome":"skipped","detail":"east does not gossip"},"atMs":20}
{"stage":"plan","peer":"west","text":"west, ID 2, reads what east exports","atMs":31}
{"stage":"done","peer":"west","atMs":2090}
`

// TokenResponse is a minimal response to creating a token.
const TokenResponse = `{"token":"` + TokenSecret + `","id":"tid","cluster":"west"}`
