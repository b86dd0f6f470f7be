name: c
guests:
  - name: a
    memory: 64MiB
    disks:
      - {name: both, image: debian, path: /x, format: raw}
      - {name: neither}
      - {name: format, image: debian, format: raw}
      - {name: image, image: ../debian}
      - {name: huge, size: 17TiB}
      - {name: odd, size: 1025KiB}
      - {name: bus, size: 1GiB, bus: ide}
      - {name: fixed, size: 1GiB, read_only: true, no_flush: true}
      - {name: cd, image: debian, cdrom: true, read_only: false, bus: virtio-blk}
  - name: b
    memory: 64MiB
    disks:
      - {name: empty, size: 1GiB}
