# What the published Dockerfiles say about the images that FLoBC uses and does not build.
# tests/unit/charts/test_pod_images.py checks the charts' pods against this table, and the test node's stand-ins are built
# from it. `make e2e-kind` compares it with the real images. To change a tag, read its Dockerfile and update the entry.
#
# user, entrypoint, command, workdir, volumes   as `docker image inspect` shows them
# path       the folders that the image adds to the usual PATH
# users      name: "uid:gid"
# folders    path: "uid:gid mode", for each volume and each folder in which the program writes
# writes     the folders in which the program writes: a path, or the option or variable that names it
# shell      the program behind `sh`
# programs   what a command, script or probe may call; the image may have more
# busybox    further programs, which are BusyBox's and lack GNU's options
python:
  image: python:3.14-slim
  source: github.com/docker-library/python, 3.14/slim-trixie/Dockerfile at 00bfe6f (Python 3.14.2)
  distribution: Debian 13
  libc: glibc
  shell: dash
  command: [python3]
  programs: [python, pip, cat, cmp, cp, mkdir, mv, rm, sleep, tail, tar]
redis:
  image: redis:8.12.2
  source: github.com/redis/docker-library-redis, debian/Dockerfile at v8.12.2
  distribution: Debian 13
  libc: glibc
  shell: dash
  entrypoint: [docker-entrypoint.sh]
  command: [redis-server]
  workdir: /data
  users: {redis: "999:999"}
  folders: {/data: "999:999 755"}
  writes: [--dir]
  programs: [redis-server, redis-cli, mkdir, od, tr]
kafka:
  image: apache/kafka:4.4.0
  source: >-
    github.com/apache/kafka, docker/jvm/Dockerfile at 4.4.0.
    Its base is github.com/adoptium/containers, 25/jre/alpine/3.24/Dockerfile, which adds GNU's coreutils to Alpine.
  distribution: Alpine 3.24
  libc: musl
  shell: busybox
  user: appuser
  entrypoint: [/__cacert_entrypoint.sh]
  command: [/etc/kafka/docker/run]
  path: [/opt/java/openjdk/bin]
  volumes: [/etc/kafka/secrets, /var/lib/kafka/data, /mnt/shared/config]
  users: {appuser: "1000:1000"}
  folders:
    /etc/kafka/secrets: "1000:0 775"
    /mnt/shared/config: "1000:1000 755"
    /var/lib/kafka: "1000:0 775"
    /var/lib/kafka/data: "1000:0 775"
  # Java unpacks the native libraries of Kafka's compression codecs in /tmp.
  writes: [log.dirs, /tmp]
  programs: [java, bash, cat, ls, mkdir, readlink, rmdir, sleep, stat]
  busybox: [awk, find, grep, sed, tar]
prometheus:
  image: prom/prometheus:v3.17.1
  source: github.com/prometheus/prometheus, Dockerfile at v3.17.1; its base is quay.io/prometheus/busybox
  distribution: BusyBox
  libc: none
  shell: busybox
  user: nobody
  entrypoint: [/bin/prometheus]
  command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus]
  workdir: /prometheus
  volumes: [/prometheus]
  users: {nobody: "65534:65534"}
  folders: {/prometheus: "65534:65534 775"}
  writes: [--storage.tsdb.path]
  programs: [prometheus, promtool]
  busybox: [cat, ls, readlink, sleep, stat, wget]
grafana:
  image: grafana/grafana:13.2.3
  source: >-
    github.com/grafana/grafana, Dockerfile and packaging/docker/run.sh of 12.3. For 13.2, only its issues were read:
    the plug-in for Prometheus lies in /usr/share/grafana/data/plugins-bundled.
  distribution: Alpine
  libc: musl
  shell: busybox
  user: "472"
  entrypoint: [/run.sh]
  workdir: /usr/share/grafana
  path: [/usr/share/grafana/bin]
  users: {grafana: "472:0"}
  folders: {/var/lib/grafana: "472:0 777", /var/lib/grafana/plugins: "472:0 777"}
  writes: [GF_PATHS_DATA, GF_PATHS_PLUGINS, /tmp]
  programs: [grafana]
