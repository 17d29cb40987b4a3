# The Vagrant lab's settings, read from the environment. docs/labs.md describes them.
require "ipaddr"
require "rbconfig"
require "socket"

module Lab
  # An invalid value is recorded in `errors` and replaced with its default, so that a lab can always be stopped.
  class Settings
    ELF_MACHINES = { 62 => "amd64", 183 => "arm64" }.freeze
    # Flags that the provisioner sets for each machine.
    RESERVED_FLAGS = %w[--node-name --node-ip --server --token --token-file].freeze
    # The host's side of a provider's private network.
    PROVIDER_INTERFACES = /\A(vboxnet|virbr|vnic|vmnet|vmenet|bridge1\d\d)/

    attr_reader :servers, :agents, :server_memory, :agent_memory, :cpus, :wait, :architecture, :box_url

    # Relative paths start at `directory`.
    def initialize(directory)
      @directory, @errors = directory, []
      # VirtualBox allows host-only networks only in 192.168.56.0/21.
      @network = read("SKIFF_NETWORK", "192.168.56", /\A((25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)(\.(?!\z)|\z)){3}\z/,
                      "the first three numbers of a /24, such as 192.168.57")
      @servers = addresses("server", 10, number("SKIFF_SERVERS", 3, 1..9, "1, 3 or 5"))
      @errors << "SKIFF_SERVERS must be 1, 3 or 5, not #{servers.size}" unless [1, 3, 5].include?(servers.size)
      @agents = addresses("agent", 20, number("SKIFF_AGENTS", 2, 0..200, "a number from 0 to 200"))
      @server_memory = number("SKIFF_SERVER_MEMORY", 1024, 256.., "a number of MiB, at least 256")
      @agent_memory = number("SKIFF_AGENT_MEMORY", 768, 256.., "a number of MiB, at least 256")
      @cpus = number("SKIFF_CPUS", 1, 1.., "a number, at least 1")
      @wait = number("SKIFF_WAIT", 600, 1.., "a number of seconds, at least 1")
      @demo = read("SKIFF_DEMO", "1", /\A[01]\z/, "0 or 1")
      @architecture = read("SKIFF_ARCH", host_architecture, /\A(amd|arm)64\z/, "amd64 or arm64")
      @accelerator = read("SKIFF_VM_ACCEL", File.exist?("/dev/kvm") ? "kvm" : "tcg", /\A(kvm|tcg)\z/, "kvm or tcg")
      @box_url = given("SKIFF_BOX_URL")
    end

    def machines
      servers.merge(agents)
    end

    def node_count
      flags("server").to_s.split.include?("--disable-agent") ? agents.size : machines.size
    end

    def demo?
      @demo == "1"
    end

    def pool?
      flags("server").to_s.include?("--load-balancer-pool")
    end

    def kvm?
      @accelerator == "kvm"
    end

    # Nil if the variable is not set: the machine then keeps the flags that it has.
    def flags(role)
      ENV["SKIFF_#{role.upcase}_FLAGS"]
    end

    # The package or binary to install. It may not exist.
    def artifact
      path = given("SKIFF_PACKAGE") || given("SKIFF_BINARY")
      path ||= Dir.glob("../target/dist/skiff_*_#{architecture}.deb", base: @directory)
                  .max_by { |package| File.mtime(File.expand_path(package, @directory)) }
      File.expand_path(path || "../target/release/skiff", @directory)
    end

    def package?
      given("SKIFF_PACKAGE") ? true : !given("SKIFF_BINARY") && artifact.end_with?(".deb")
    end

    # The first reason why the lab cannot start, or nil.
    def error
      @errors.first || flags_error || artifact_error || network_error
    end

    private

    def given(name)
      ENV[name] unless ENV[name].to_s.empty?
    end

    def read(name, default, pattern, expected)
      value = given(name) || default
      return value if value.match?(pattern)

      @errors << "#{name} must be #{expected}, not #{value}"
      default
    end

    def number(name, default, range, expected)
      value = Integer(given(name) || default.to_s, 10, exception: false)
      return value if value && range.cover?(value)

      @errors << "#{name} must be #{expected}, not #{ENV[name]}"
      default
    end

    def addresses(role, offset, count)
      (1..count).to_h { |n| ["#{role}-#{n}", "#{@network}.#{offset + n}"] }
    end

    def host_architecture
      # Under Rosetta, Ruby reports x86_64 on Apple silicon.
      apple = RbConfig::CONFIG["host_os"].include?("darwin") && `/usr/sbin/sysctl -in hw.optional.arm64`.strip == "1"
      apple || RbConfig::CONFIG["host_cpu"].match?(/arm64|aarch64/) ? "arm64" : "amd64"
    end

    def flags_error
      %w[server agent].each do |role|
        name, flags = "SKIFF_#{role.upcase}_FLAGS", flags(role).to_s
        reserved = flags.split.map { |flag| flag[/[^=]*/] } & RESERVED_FLAGS
        return "the lab sets #{reserved.first} itself; remove it from #{name}" if reserved.any?
        return "#{name} cannot contain quotes, \\ or $; put such values in the VM's /etc/skiff/config.yaml" if flags.match?(/["'`$\\]/)
      end
      nil
    end

    def artifact_error
      return "set only one of SKIFF_PACKAGE and SKIFF_BINARY" if given("SKIFF_PACKAGE") && given("SKIFF_BINARY")

      fix = "Build a package with ./dev dist, or set SKIFF_PACKAGE to a skiff .deb for #{architecture}."
      unless File.file?(artifact)
        missing = given("SKIFF_PACKAGE") || given("SKIFF_BINARY") ? "#{artifact} is not a file" : "target/dist has no #{architecture} package"
        return "#{missing}. #{fix}"
      end
      found = artifact_architecture
      return "#{artifact} is not a #{package? ? "Debian package" : "Linux binary"}. #{fix}" unless found

      "#{artifact} is for #{found}, but the VMs are #{architecture}. #{fix}" unless found == architecture
    end

    def artifact_architecture
      header = File.binread(artifact, 21).to_s
      if package?
        # The installer checks a package whose name does not tell.
        artifact[/_(amd64|arm64)\.deb\z/, 1] || architecture if header == "!<arch>\ndebian-binary"
      elsif header.start_with?("\x7FELF") && header.size == 21
        ELF_MACHINES.fetch(header[18, 2].unpack1("v"), "another architecture")
      end
    end

    def network_error
      subnet = IPAddr.new("#{@network}.0/24")
      used = Socket.getifaddrs.find do |interface|
        next unless interface.addr&.ipv4? && !provider_interface?(interface)

        network = IPAddr.new("#{interface.addr.ip_address}/#{interface.netmask&.ip_address || 24}")
        network.include?(subnet) || subnet.include?(network)
      end
      used && "this host already uses #{@network}.0/24 (#{used.addr.ip_address} on #{used.name}). " \
              "Choose another network, such as SKIFF_NETWORK=192.168.#{@network == "192.168.57" ? 58 : 57}"
    end

    # Interface names on Windows do not identify the provider, so the address decides there.
    def provider_interface?(interface)
      Gem.win_platform? ? interface.addr.ip_address == "#{@network}.1" : interface.name.match?(PROVIDER_INTERFACES)
    end
  end
end
