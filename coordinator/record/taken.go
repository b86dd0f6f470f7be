package record

import "fermata/coordinator/spec"

// TakenOf returns the fields of a Taken that follow from a specification and its canonical form.
func TakenOf(s *spec.Spec, canonical []byte) Taken {
	t := Taken{
		Spec: canonical, Networks: s.OnFabric(), Unrecorded: s.Unrecorded(), OffFabric: s.OffFabric(),
		GuestTimeout: s.Policies.GuestTimeout,
	}
	for _, g := range s.Guests {
		if g.Adopt != "" {
			t.Adopted = append(t.Adopted, g.Name)
		}
	}
	return t
}
