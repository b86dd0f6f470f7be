package results

import "path"

// resume takes over what earlier calls have left in the job's directory. A copy from this history keeps its owner, who
// may be skipped or down by now. One from another history is outdated: an input is put back if the script has left it
// alone this time, and what no result replaces is named.
func (h *host) resume(history string) {
	for _, a := range h.journal.copies {
		h.removePart(a.name) // put may have been killed
		switch there, err := h.root.Lstat(a.name); {
		case err != nil || copyMark(a.name, there) != a.copy || a.history == "":
		case a.history == history:
			h.owners[a.name] = a.by
			h.noteFilled(a.name)
		default:
			h.outdated[a.name] = true
		}
	}
	for _, name := range h.journal.earlierFiles() {
		if _, err := h.root.Lstat(name); err == nil {
			h.noteFilled(name)
		}
	}
}

func (h *host) noteFilled(file string) {
	for dir := path.Dir(file); !h.filled[dir]; dir = path.Dir(dir) {
		h.filled[dir] = true
	}
}

// stillOutdated returns the outdated copies for whose names no result has asked.
func (h *host) stillOutdated() (names []string) {
	for name := range h.outdated {
		if _, owned := h.owners[name]; !owned {
			names = append(names, name)
		}
	}
	return names
}
