# One guest on each node of a job, as large as the allocation, with a directory that all share:
#
#   sbatch --nodes=2 --mem=4G job.sh mpi.yaml --dir /shared --in solver -- ./solve.sh
#
# /shared is on the disk of g1, which serves it by NFS. So it is part of every checkpoint, and goes back with the
# guests. The image needs cloud-init, sshd, MPI, and the packages nfs-kernel-server and nfs-common.
name: mpi
networks:
  - {name: lan, gateway: true}
guests:
  - count: allocation
    prefix: g
    vcpus: allocation
    memory: allocation
    disks: [{name: root, image: debian}] # a cloud image has little room; add size: 40GiB for more
    nics: [{network: lan}]
    cloud_init:
      user_data: |
        #!/bin/sh
        mkdir -p /shared
        if [ "$(hostname)" = g1 ]; then
          echo '/shared *(rw,fsid=0,no_root_squash,no_subtree_check)' >>/etc/exports
          systemctl restart nfs-server
        else
          until mount -t nfs4 g1:/ /shared; do sleep 1; done
        fi
