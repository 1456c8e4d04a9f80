# Boots a test-bed machine. This runs as PID 1 of new PID, mount, UTS, IPC and
# cgroup namespaces. Arguments: DIRECTORY NAME BINARY INIT...
set -eu
dir=$1 name=$2 binary=$3
shift 3

mount -t overlay -o "lowerdir=/,upperdir=$dir/disk/files,workdir=$dir/disk/work" machine "$dir/root"
cd "$dir/root"
mount --bind -o ro "$binary" usr/lib/clustermesh
mount -t tmpfs -o mode=755 tmpfs run

# The kernel is the host's, so only the network's settings are writable.
mount -t proc proc proc
echo "$name" >proc/sys/kernel/hostname
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
# Mounting cgroup2 in a cgroup namespace does not change the host's options.
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t bpf -o mode=700 bpf sys/fs/bpf
mkdir sys/fs/cgroup/init.scope
echo 0 >sys/fs/cgroup/init.scope/cgroup.procs

mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/net dev/pts dev/shm
for device in null zero full random urandom tty net/tun fd stdin stdout stderr; do
    [ ! -e "/dev/$device" ] || cp -a "/dev/$device" "dev/$device"
done
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
mount -t tmpfs tmpfs dev/shm
touch run/machine.log
mount --bind "$dir/machine.log" run/machine.log

mkdir run/old-root
pivot_root . run/old-root
umount -l /run/old-root
rmdir /run/old-root
mount --make-rshared /
touch /run/booted
exec setpriv --bounding-set -sys_time,-sys_module,-sys_rawio "$@"
