package account

import (
	"slices"
	"testing"

	"fermata/protocol/fault"
)

// experiments/site runs a job as a user whom only a name service knows.
func TestLookup_ByNameAndID(t *testing.T) {
	for _, key := range []string{"root", "0"} {
		u, err := Lookup(t.Context(), key)
		if err != nil || u != (User{Name: "root"}) {
			t.Fatalf("Lookup(%q) = %+v, %v, want root", key, u, err)
		}
		if groups, err := u.Groups(t.Context()); err != nil || !slices.Contains(groups, 0) {
			t.Errorf("groups of root: %v, %v, want 0 among them", groups, err)
		}
	}
}

func TestLookup_UnknownUser(t *testing.T) {
	for _, key := range []string{"fermata-absent", "", "--help", "4000000123"} {
		if u, err := Lookup(t.Context(), key); fault.ClassOf(err) != fault.NotFound {
			t.Errorf("Lookup(%q) = %+v, %v, want not found", key, u, err)
		}
	}
}
