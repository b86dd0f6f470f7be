package api

// For returns what a heartbeat or its reply says about the list x: only its length, unless the other side is known to
// have a shorter one. theirs may be nil.
func (x *RevocationList) For(theirs *RevocationList) *RevocationList {
	if theirs != nil && theirs.GetEntries() < x.GetEntries() {
		return x
	}
	return &RevocationList{Entries: x.GetEntries()}
}
