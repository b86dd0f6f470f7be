package vfs

// Around returns a view of fsys that lets around make each call of the FS, but not those of open files. name is the
// path that the call concerns; for Link and Rename, the new one.
func Around(fsys FS, around func(name string, call func() error) error) FS {
	return surrounded{fsys, around}
}

type surrounded struct {
	fs     FS
	around func(name string, call func() error) error
}

func (s surrounded) do(call func(string) error, name string) error {
	return s.around(name, func() error { return call(name) })
}

func ask[T any](s surrounded, call func(string) (T, error), name string) (answer T, err error) {
	err = s.around(name, func() (err error) {
		answer, err = call(name)
		return err
	})
	return answer, err
}

func (s surrounded) Create(name string) (File, error)   { return ask(s, s.fs.Create, name) }
func (s surrounded) Open(name string) (File, error)     { return ask(s, s.fs.Open, name) }
func (s surrounded) List(name string) ([]string, error) { return ask(s, s.fs.List, name) }
func (s surrounded) Stat(name string) (Info, error)     { return ask(s, s.fs.Stat, name) }
func (s surrounded) Remove(name string) error           { return s.do(s.fs.Remove, name) }
func (s surrounded) RemoveDir(name string) error        { return s.do(s.fs.RemoveDir, name) }
func (s surrounded) Mkdir(name string) error            { return s.do(s.fs.Mkdir, name) }
func (s surrounded) SyncDir(name string) error          { return s.do(s.fs.SyncDir, name) }
func (s surrounded) SyncName(name string) error         { return s.do(s.fs.SyncName, name) }

func (s surrounded) Link(oldName, newName string) error {
	return s.around(newName, func() error { return s.fs.Link(oldName, newName) })
}

func (s surrounded) Rename(oldName, newName string) error {
	return s.around(newName, func() error { return s.fs.Rename(oldName, newName) })
}

func (s surrounded) Truncate(name string, size int64) error {
	return s.around(name, func() error { return s.fs.Truncate(name, size) })
}
