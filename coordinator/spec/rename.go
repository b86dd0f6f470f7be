package spec

// Rename gives a cluster that does not exist yet another name. The MAC addresses that follow from the name change, too,
// so that two clusters from one file can share a bridge.
func (s *Spec) Rename(name string) {
	for _, g := range s.Guests {
		for i, nic := range g.NICs {
			if nic.MAC == generatedMAC(s.Name, g.Name, nic.Name) {
				g.NICs[i].MAC = generatedMAC(name, g.Name, nic.Name)
			}
		}
	}
	s.Name = name
}
