package state

// Enforces is a query parameter that every proxy sets on its feed. An agent of 0.6.0 tells
// a proxy without it of no port with lb.Route.Restricted, which would then stay closed.
const Enforces = "enforces"
