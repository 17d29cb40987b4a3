# vagrant.rb VAGRANTFILE COMMAND: prints what a Vagrantfile describes, as JSON, without Vagrant: its box, the directories
# that are copied to the machines, and each machine's address, libvirt settings and provisioner.
# DELAY_SECONDS is the simulated time between reading the file and provisioning.
require "json"

# Accepts every setting and records it.
class Description
  attr_reader :machines, :folders, :seen

  def initialize
    @machines, @folders, @seen = [], [], {}
  end

  def vm = self
  def synced_folder(from, to, **how) = how[:disabled] || @folders << { from: from, to: to, args: how[:rsync__args] }
  def network(_kind, ip:) = @seen[:address] = ip
  def provision(_name, inline:, env:, **) = @seen.update(inline: inline, env: env)
  def provider(name, &) = name == :libvirt && @seen[name] = Description.new.tap(&).seen
  def define(name, &) = @machines << { name: name, **Description.new.tap(&).seen }

  def method_missing(name, value = nil) = name.end_with?("=") ? @seen[name[..-2]] = value : super
  def respond_to_missing?(name, *) = name.end_with?("=")
end

module Vagrant
  def self.version?(*) = true

  def self.configure(_version, &)
    described = Description.new.tap(&)
    later = Time.now + ENV["DELAY_SECONDS"].to_i
    Time.define_singleton_method(:now) { later }
    puts JSON.generate(machines: described.machines, folders: described.folders, **described.seen)
  end
end

load File.expand_path(ARGV.shift)
