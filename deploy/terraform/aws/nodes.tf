locals {
  private = lookup(var.settings, "private.enabled", "false") == "true"

  default_settings = {
    "admin.listen"        = "0.0.0.0:7070"
    "admin.allowed_hosts" = jsonencode(concat([var.domain], [for region in var.regions : "${region}.${var.domain}"]))
    "admin.token_file"    = "/etc/tidings/secrets/admin-token"
    "tls.cert_file"       = "/etc/tidings/self-signed.crt"
    "tls.key_file"        = "/etc/tidings/self-signed.key"
    # Covers the load balancer's health checks, which need 10 seconds to fail.
    "node.shutdown_delay" = "15s"
  }

  # A change of this replaces instances, so it must not depend on their number.
  user_data = {
    for region in var.regions : region => templatefile("${path.module}/user-data.sh.tftpl", {
      name     = var.name
      region   = region
      regions  = var.regions
      domain   = var.domain
      package  = var.package
      private  = local.private
      secret   = aws_secretsmanager_secret.this["cluster"].name
      settings = merge(local.default_settings, var.settings, lookup(var.region_settings, region, {}))
      backups  = { bucket = aws_s3_bucket.backups.bucket, region = data.aws_region.primary.region, schedule = var.backups.schedule }
      files = merge(
        { admin-token = { region = region, secret = aws_secretsmanager_secret.this["admin-token"].name } },
        { for file, arn in var.secret_files : file => { region = split(":", arn)[3], secret = arn } },
      )
    })
  }
}

resource "aws_launch_template" "node" {
  for_each      = var.regions
  region        = each.key
  name_prefix   = "${var.name}-"
  image_id      = lookup(var.image_ids, each.key, "resolve:ssm:/aws/service/debian/release/13/latest/amd64")
  instance_type = var.instance_type
  key_name      = var.key_name
  user_data     = base64encode(local.user_data[each.key])

  network_interfaces {
    security_groups       = [aws_security_group.node[each.key].id]
    delete_on_termination = true

    # EC2 drops flows beyond an allowance, and would keep each UDP client for 180 seconds. These are the least values.
    connection_tracking_specification {
      udp_stream_timeout = 60
      udp_timeout        = 30
    }
  }

  iam_instance_profile {
    arn = aws_iam_instance_profile.node.arn
  }

  metadata_options {
    http_tokens = "required"
  }

  # Snapshots contain peer addresses.
  block_device_mappings {
    device_name = "/dev/xvda"
    ebs {
      volume_size = 20
      volume_type = "gp3"
      encrypted   = true
      # Whatever ends an instance, its disk may have the last copy of the users and totals.
      delete_on_termination = !local.private
    }
  }
}

resource "aws_autoscaling_group" "nodes" {
  for_each                  = var.regions
  region                    = each.key
  name_prefix               = "${var.name}-"
  min_size                  = var.nodes_per_region
  max_size                  = var.nodes_per_region
  vpc_zone_identifier       = [for key, subnet in local.subnets : aws_subnet.this[key].id if subnet.region == each.key]
  target_group_arns         = [for key, listener in local.listeners : aws_lb_target_group.this[key].arn if listener.region == each.key]
  health_check_grace_period = 600

  # The load balancer's check also fails during a restart, an overload or a copy of the data, which a new instance would not mend.
  health_check_type = "EC2"

  # Uneven zones after a change of size would replace an instance that remains.
  suspended_processes = ["AZRebalance"]

  # A private node must hand over before it is terminated. The group exceeds a lower size until then, so nothing waits for that.
  protect_from_scale_in     = local.private
  wait_for_capacity_timeout = local.private ? "0" : "10m"

  # Lets a destroy end the protected instances. Their volumes stay.
  force_delete = local.private

  launch_template {
    id      = aws_launch_template.node[each.key].id
    version = aws_launch_template.node[each.key].latest_version
  }

  # Starts a new instance before it stops an old one. That follows a timer, so private mode uses `tidings cluster leave` instead.
  dynamic "instance_refresh" {
    for_each = local.private ? [] : ["Rolling"]
    content {
      strategy = instance_refresh.value
      preferences {
        min_healthy_percentage = 100
        max_healthy_percentage = 110
        # An instance whose node does not start powers off after eight minutes, and the group must notice that first.
        instance_warmup = 780
      }
    }
  }

  dynamic "tag" {
    for_each = ["Name", "tidings-cluster"]
    content {
      key                 = tag.value
      value               = var.name
      propagate_at_launch = true
    }
  }

  depends_on = [aws_route.ipv4, aws_route.ipv6, aws_iam_role_policy.node, aws_secretsmanager_secret_version.this]
}
